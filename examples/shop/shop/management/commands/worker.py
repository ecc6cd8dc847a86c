from django.core.management.base import BaseCommand
from rq import Worker

from shop.jobs import queue


class Command(BaseCommand):
    help = "Runs an RQ worker. Unlike `rq worker`, it loads Django once instead of for each job."

    def handle(self, *args: object, **options: object) -> None:
        Worker([queue], connection=queue.connection).work()

import logging
import signal
import sys
import time
from datetime import timedelta

from django.core.management.base import BaseCommand
from django.db import DatabaseError, connection
from django.utils import timezone
from redis import RedisError

from shop import RELEASE, jobs
from shop.models import Order, Report

INTERVAL = timedelta(seconds=3)

logger = logging.getLogger(__name__)


class Command(BaseCommand):
    help = "Periodically writes the report, and queues the orders whose jobs were lost."

    def handle(self, *args: object, **options: object) -> None:
        # The first process of a container ignores signals that have no handler.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        while True:
            try:
                write_report()
                requeue_orders()
            except (DatabaseError, RedisError) as error:
                logger.warning("the periodic work has failed: %s", error)
            connection.close()
            time.sleep(INTERVAL.total_seconds())


def write_report() -> None:
    Report.objects.update_or_create(id=1, defaults={"orders": Order.objects.count(), "written_by": RELEASE})


def requeue_orders() -> None:
    """Redis loses its latest jobs in a crash, so the database decides what is left to do."""
    # Reading a long queue takes a while, and the orders that arrive meanwhile are not lost.
    due = timezone.now() - INTERVAL
    queued = [job.args[0] for job in jobs.queue.jobs]
    overdue = Order.objects.filter(state=Order.State.RECEIVED, taken_at__lt=due)
    for order_id in overdue.exclude(id__in=queued).values_list("id", flat=True):
        jobs.queue.enqueue(jobs.process, order_id, at_front=True)

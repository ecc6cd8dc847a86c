"""The queue, and the job that the worker runs."""

import hashlib

from django.conf import settings
from redis import Redis
from rq import Queue

from shop import RELEASE
from shop.models import Order

queue = Queue(connection=Redis.from_url(settings.REDIS_URL, socket_connect_timeout=5))


def process(order_id: int) -> None:
    """Records the checksum of an order's design. An order that is queued twice is processed once."""
    waiting = Order.objects.filter(id=order_id, state=Order.State.RECEIVED)
    order = waiting.first()
    if order is None:
        return
    try:
        with order.design.open() as design:
            checksum = hashlib.sha256(design.read()).hexdigest()
    except FileNotFoundError:
        waiting.update(state=Order.State.DESIGN_MISSING, processed_by=RELEASE)
    else:
        waiting.update(state=Order.State.PROCESSED, checksum=checksum, processed_by=RELEASE)

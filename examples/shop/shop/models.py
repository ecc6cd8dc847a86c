"""The shop's tables. Each row records the release that wrote it, which shows the progress of a deploy."""

from django.db import models


class Report(models.Model):
    """The number of orders, as the scheduler last counted them."""

    orders = models.IntegerField()
    written_at = models.DateTimeField(auto_now=True)
    written_by = models.IntegerField()


class Order(models.Model):
    """An order. The web server takes it, and the worker then checks its design."""

    class State(models.TextChoices):
        RECEIVED = "received"
        PROCESSED = "processed"
        DESIGN_MISSING = "design missing"

    customer = models.CharField(max_length=100)
    design = models.FileField(upload_to="designs")
    state = models.CharField(max_length=20, default="received", db_index=True)
    checksum = models.CharField(max_length=64, blank=True)
    taken_at = models.DateTimeField(auto_now_add=True)
    taken_by = models.IntegerField()
    processed_by = models.IntegerField(null=True)

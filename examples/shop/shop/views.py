"""The shop's page and its API."""

import logging

from django import forms
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import render
from django.views.decorators.http import require_http_methods
from redis import RedisError

from shop import RELEASE, jobs
from shop.models import Order, Report

logger = logging.getLogger(__name__)


class OrderForm(forms.ModelForm):
    class Meta:
        model = Order
        fields = ["customer", "design"]


def index(request: HttpRequest) -> HttpResponse:
    """Shows the order form and the latest orders."""
    context = {"form": OrderForm(), "orders": Order.objects.order_by("-id")[:20], "release": RELEASE}
    return render(request, "index.html", context)


@require_http_methods(["GET", "POST"])
def orders(request: HttpRequest) -> HttpResponse:
    """Lists all orders, or takes a new one. Status 201 means that the order and its design are stored."""
    if request.method == "GET":
        return JsonResponse(list(Order.objects.order_by("id").values()), safe=False)
    form = OrderForm(request.POST, request.FILES, instance=Order(taken_by=RELEASE))
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    order = form.save()
    try:
        jobs.queue.enqueue(jobs.process, order.id)
    except RedisError as error:
        logger.warning("order %d is left to the scheduler: %s", order.id, error)
    return JsonResponse({"id": order.id}, status=201)


def report(request: HttpRequest) -> HttpResponse:
    """Returns the scheduler's latest report, or null."""
    return JsonResponse(Report.objects.values().first(), safe=False)


def up(request: HttpRequest) -> HttpResponse:
    """Responds to the health check."""
    return HttpResponse("up\n", content_type="text/plain")

"""The paths that nginx passes on."""

from django.urls import path

from shop import views

urlpatterns = [
    path("", views.index),
    path("orders", views.orders),
    path("report", views.report),
    path("up", views.up),
]

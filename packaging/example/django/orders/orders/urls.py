import time

from django.http import HttpRequest, HttpResponse
from django.urls import path
from django.views.decorators.http import require_POST

from .models import Order


def home(request: HttpRequest) -> HttpResponse:
    return HttpResponse("version 1\n")


def place_order(request: HttpRequest) -> HttpResponse:
    order = Order.objects.create(item=request.body.decode())
    return HttpResponse(f"order {order.pk}\n", status=201)


def report(request: HttpRequest) -> HttpResponse:
    time.sleep(1)  # Stands for slow work, which a release must not interrupt.
    return HttpResponse(f"{Order.objects.filter(shipped=False).count()} orders to ship\n")


urlpatterns = [path("", home), path("orders", require_POST(place_order)), path("report", report)]

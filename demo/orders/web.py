"""The views of the application that runs on several machines."""

import os

from django.db import connection, transaction
from django.http import HttpRequest, HttpResponse
from django.urls import path

from .models import Order, Receipt
from .tasks import place_order, tidy

MACHINE = os.environ.get("SHOP_MACHINE", "")


def order(request: HttpRequest, number: int) -> HttpResponse:
    if request.method == "POST":
        return confirm(request, number)
    with transaction.atomic():
        return HttpResponse(MACHINE, status=200 if Order.objects.filter(number=number).exists() else 404)


def confirm(request: HttpRequest, number: int) -> HttpResponse:
    """It also serves a link, and so writes on GET. A balancer may repeat that."""
    with transaction.atomic():
        if not Order.objects.filter(number=number).exists():
            place_order(number)
    return HttpResponse(MACHINE)


def migrate(request: HttpRequest, number: int) -> HttpResponse:
    """Changes the schema, and rewrites a table of 3 MB in the same transaction."""
    with connection.schema_editor() as editor:
        editor.execute(f"ALTER TABLE orders_order ADD COLUMN extra_{number} INTEGER")
        editor.execute("DROP TABLE IF EXISTS archive")
        editor.execute("CREATE TABLE archive AS SELECT randomblob(3000000)")
    return HttpResponse(MACHINE)


def health(request: HttpRequest) -> HttpResponse:
    connection.wait(timeout=1)
    return HttpResponse(f"{Order.objects.count()} {Receipt.objects.count()}")


def readable(request: HttpRequest) -> HttpResponse:
    return HttpResponse(f"{Order.objects.exists()} {connection.position()}")


def backlog(request: HttpRequest, count: int) -> HttpResponse:
    """Keeps the workers busy."""
    with transaction.atomic():
        for _ in range(count):
            tidy.enqueue()
    return HttpResponse(MACHINE)


urlpatterns = [
    path("orders/<int:number>", order),
    path("accounts/confirm/<int:number>", confirm),
    path("migrate/<int:number>", migrate),
    path("backlog/<int:count>", backlog),
    path("healthz", health),
    path("readable", readable),
]

from django_tasks import task

from .models import Order, Receipt


def place_order(number: int) -> None:
    """The caller's transaction commits the order and its job together."""
    Order.objects.create(number=number)
    write_receipt.enqueue(number)


@task(queue_name="receipts")  # type: ignore[untyped-decorator]
def write_receipt(number: int) -> None:
    Receipt.objects.create(order_number=number)


@task(queue_name="receipts", priority=-50)  # type: ignore[untyped-decorator]
def tidy() -> None:
    """Background work without an end: each run commits its successor."""
    tidy.enqueue()

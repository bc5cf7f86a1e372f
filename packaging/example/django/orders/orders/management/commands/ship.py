import time

from django.core.management.base import BaseCommand
from django.db import transaction
from orders.models import Order


class Command(BaseCommand):
    help = "Ship new orders until stopped"

    def handle(self, *args: str, **options: object) -> None:
        while True:
            # Every machine runs a worker, and a restart can end one at any point.
            with transaction.atomic():
                batch = Order.objects.filter(shipped=False).select_for_update(skip_locked=True)
                Order.objects.filter(pk__in=[order.pk for order in batch]).update(shipped=True)
            time.sleep(1)

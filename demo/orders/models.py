from django.db import models


class Order(models.Model):
    number = models.IntegerField(unique=True)


class Receipt(models.Model):
    # No constraint, so that a repeated job or a job without an order would show.
    order_number = models.IntegerField()

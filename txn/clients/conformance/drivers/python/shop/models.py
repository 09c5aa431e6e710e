from django.db import models


class Order(models.Model):
    order_key = models.CharField(max_length=100, primary_key=True)

    class Meta:
        db_table = "orders"
        managed = False

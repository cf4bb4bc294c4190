"""The Django app of the demo: each order has a job that writes its receipt."""

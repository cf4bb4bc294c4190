"""The settings of the application that runs on several machines. `highwater db exec` sets each one's role."""

import os

SECRET_KEY = "demo"
ALLOWED_HOSTS = ["*"]
ROOT_URLCONF = "orders.web"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["highwater_db.django", "orders"]
MIDDLEWARE = ["highwater_db.django.ReadYourWritesMiddleware"]
HIGHWATER_SYNCED_TIMEOUT = float(os.environ.get("SHOP_SYNCED_TIMEOUT", 20))
DATABASES = {
    "default": {
        "ENGINE": "highwater_db.django",
        "NAME": os.environ["SHOP_DATABASE"],
        "OPTIONS": {"url": os.environ["SHOP_URL"], "transaction_mode": "IMMEDIATE"},
    }
}
TASKS = {"default": {"BACKEND": "highwater_db.django.tasks.OutboxBackend", "QUEUES": ["receipts"]}}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"]},
}

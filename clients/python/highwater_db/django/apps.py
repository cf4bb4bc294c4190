from django.apps import AppConfig


class HighwaterConfig(AppConfig):
    """Provides the command `highwater_worker`. The default label would be `django`."""

    name = "highwater_db.django"
    label = "highwater"

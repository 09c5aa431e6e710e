"""Names the app, whose label would otherwise be `django`."""

from django.apps import AppConfig
from django.db import connections

from . import _settings


class CheckbackConfig(AppConfig):
    name = "checkback.django"
    label = "checkback"

    def ready(self) -> None:
        # A wrong key or alias in the setting fails at the start. This opens no connection.
        connections[_settings()["DATABASE"]]

"""Names the app, whose label would otherwise be `django`."""

from django.apps import AppConfig

from .._transport import require_native_threads
from . import _connection, _settings


class CheckbackConfig(AppConfig):
    name = "checkback.django"
    label = "checkback"

    def ready(self) -> None:
        # A wrong key or alias in the setting fails at the start. This opens no connection.
        _connection()
        if _settings()["GROUP"]:
            require_native_threads()

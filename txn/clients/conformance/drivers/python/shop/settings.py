"""The driver passes its flags in the environment, so that its child processes get them too."""

import os
from urllib.parse import unquote, urlsplit

import pymysql

pymysql.install_as_MySQLdb()

BACKENDS = {
    "postgres": ("postgresql", {"sslmode": "disable"}),
    "mysql": ("mysql", {"ssl_disabled": True}),
    "sqlite": ("sqlite3", {"transaction_mode": "IMMEDIATE"}),
}


def database_settings(url, atomic_requests):
    parts = urlsplit(url)
    backend, options = BACKENDS[parts.scheme]
    return {
        "ENGINE": f"django.db.backends.{backend}",
        "NAME": parts.path.removeprefix("/"),
        "HOST": parts.hostname or "",
        "PORT": parts.port or "",
        "USER": unquote(parts.username or ""),
        "PASSWORD": unquote(parts.password or ""),
        "OPTIONS": options,
        "ATOMIC_REQUESTS": atomic_requests,
    }


DATABASES = {"default": database_settings(os.environ["SHOP_DATABASE"], atomic_requests=True)}
INSTALLED_APPS = ["checkback.django", "shop"]
CHECKBACK = {"GROUP": os.environ["SHOP_GROUP"]}
ROOT_URLCONF = "shop.urls"
DEBUG_PROPAGATE_EXCEPTIONS = True

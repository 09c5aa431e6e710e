"""The driver passes its flags in the environment, so that its child processes get them too."""

import os

from psycopg.conninfo import conninfo_to_dict


def database_settings(url, atomic_requests):
    options = conninfo_to_dict(url, sslmode="disable")
    return {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": options.pop("dbname"),
        "OPTIONS": options,
        "ATOMIC_REQUESTS": atomic_requests,
    }


DATABASES = {"default": database_settings(os.environ["SHOP_DATABASE"], atomic_requests=True)}
INSTALLED_APPS = ["checkback.django", "shop"]
CHECKBACK = {"GROUP": os.environ["SHOP_GROUP"]}
ROOT_URLCONF = "shop.urls"
DEBUG_PROPAGATE_EXCEPTIONS = True

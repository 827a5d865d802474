import os
import sys
from urllib.parse import urlsplit

url = urlsplit(os.environ["DATABASE_URL"])

IS_SET_UP_BY_MANAGE_PY = hasattr(sys, "is_set_up_by_manage_py")
SECRET_KEY = "for-tests"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "windlass_queue.django", "shop"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": url.path[1:],
        "USER": url.username,
        "HOST": url.hostname,
        "PORT": url.port,
        "CONN_MAX_AGE": int(os.environ.get("CONN_MAX_AGE", "0")),
    },
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
TASKS = {
    "default": {
        "BACKEND": "windlass_queue.django.Backend",
        "QUEUES": ["default", "mail", "reports"],
        "OPTIONS": {"windlass": "shop.jobs.jobs"},
    },
    "immediate": {"BACKEND": "django.tasks.backends.immediate.ImmediateBackend"},
}

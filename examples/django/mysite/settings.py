"""Settings for development only."""

from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent.parent

DEBUG = True
SECRET_KEY = "for-development-only"
ROOT_URLCONF = "mysite.urls"

INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "windlass_queue.django",
    "accounts",
]

DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": BASE_DIR / "db.sqlite3"},
}

TASKS = {
    "default": {
        "BACKEND": "windlass_queue.django.Backend",
        "QUEUES": ["default", "mail"],
    },
}

MAILERS = {"default": {"BACKEND": "django.core.mail.backends.console.EmailBackend"}}

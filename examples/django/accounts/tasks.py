from datetime import timedelta

from django.contrib.auth.models import User
from django.tasks import task
from django.utils import timezone
from windlass_queue import Windlass
from windlass_queue.django import job

jobs = Windlass(name="accounts")


@task(queue_name="mail", max_attempts=5)
def send_welcome(user_id: int) -> None:
    user = User.objects.get(pk=user_id)
    user.email_user("Welcome", f"Hello {user.username}!", "hello@example.org")


@task(queue_name="mail", max_attempts=5)
def remind_if_inactive(user_id: int) -> None:
    user = User.objects.get(pk=user_id)
    if user.last_login is None:
        user.email_user("Your account is waiting", "Log in to get started.", "hello@example.org")


@task
def deactivate_unused(days: int) -> int:
    joined_before = timezone.now() - timedelta(days=days)
    return User.objects.filter(last_login=None, date_joined__lt=joined_before).update(is_active=False)


jobs.schedule("deactivate-unused", job(deactivate_unused, days=30), cron="0 3 * * *")

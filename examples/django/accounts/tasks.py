from django.contrib.auth.models import User
from django.tasks import task


@task(queue_name="mail", max_attempts=5)
def send_welcome(user_id: int) -> None:
    user = User.objects.get(pk=user_id)
    user.email_user("Welcome", f"Hello {user.username}!", "hello@example.org")


@task(queue_name="mail", max_attempts=5)
def remind_if_inactive(user_id: int) -> None:
    user = User.objects.get(pk=user_id)
    if user.last_login is None:
        user.email_user("Your account is waiting", "Log in to get started.", "hello@example.org")

import pytest
from django.contrib.auth.models import User

from .tasks import jobs, send_welcome

ADA = {"username": "ada", "email": "ada@example.org"}


@pytest.mark.django_db
def test_signup_sends_a_welcome_mail(client, windlass_fake, mailoutbox):
    user = client.post("/signup", ADA).json()["user"]
    assert windlass_fake.enqueued(send_welcome) == [{"args": [user], "kwargs": {}}]

    windlass_fake.run_all()
    assert [(mail.subject, mail.to) for mail in mailoutbox] == [("Welcome", ["ada@example.org"])]


@pytest.mark.django_db
def test_invalid_signup_enqueues_nothing(client, windlass_fake):
    assert client.post("/signup", {"username": "ada"}).status_code == 400
    assert windlass_fake.enqueued(send_welcome) == []


# A real server receives tasks on commit, so this test needs real transactions.
@pytest.mark.django_db(transaction=True)
def test_inactive_user_is_reminded_after_three_days(client, windlass_server, mailoutbox):
    welcome = client.post("/signup", ADA).json()["welcome"]
    windlass_server.advance("2d")
    windlass_server.run_all()
    assert send_welcome.get_result(welcome).status == "SUCCESSFUL"
    assert [mail.subject for mail in mailoutbox] == ["Welcome"]

    windlass_server.advance("25h")
    windlass_server.run_all()
    assert [mail.subject for mail in mailoutbox] == ["Welcome", "Your account is waiting"]


@pytest.mark.django_db(transaction=True)
def test_unused_account_is_deactivated_at_night(windlass_server):
    User.objects.create(username="ada", date_joined="2020-01-01T00:00Z")
    jobs.apply()
    windlass_server.advance("1d")
    windlass_server.run_all()
    assert not User.objects.get().is_active

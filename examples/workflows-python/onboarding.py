"""An onboarding of a week. While it sleeps, a new version of the handler with one more step is deployed."""

from windlass_queue import TIMED_OUT, Windlass, current_job
from windlass_queue.testing import windlass_server

sent: list[str] = []


def send(to: str, subject: str) -> None:
    sent.append(f"{to}: {subject}")


first_release, second_release = Windlass(), Windlass()


@first_release.job(retention="7d")
def onboard(user: str) -> None:
    job = current_job()
    job.step("welcome", send, user, "welcome")
    if job.wait_for("confirmed", timeout="3d") is TIMED_OUT:
        job.step("remind", send, user, "please confirm")
    job.sleep("first week", "4d")
    job.step("tips", send, user, "tips")


@second_release.job(kind="onboard")
def onboard_with_survey(user: str) -> None:
    job = current_job()
    job.step("welcome", send, user, "welcome")
    if job.wait_for("confirmed", timeout="3d") is TIMED_OUT:
        job.step("remind", send, user, "please confirm")
    job.sleep("first week", "4d")
    job.step("survey", send, user, "survey")
    job.step("tips", send, user, "tips")


with windlass_server() as server:
    ada, bob = onboard.enqueue("ada"), onboard.enqueue("bob")
    server.run_all(first_release)
    ada.signal("confirmed")
    server.run_all(first_release)
    server.advance("3d")
    server.run_all(first_release)
    assert sent == ["ada: welcome", "bob: welcome", "bob: please confirm"]

    for _ in range(4):
        server.advance("1d")
        server.run_all(second_release)
    print(*sent, sep="\n")
    assert sent[3:] == ["ada: survey", "ada: tips", "bob: survey", "bob: tips"]
    assert ada.status().state == bob.status().state == "succeeded"

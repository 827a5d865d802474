"""An application with Sentry, whose events are appended to the file in `SENTRY_EVENTS`."""

import asyncio
import json
import logging
import logging.config
import os

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

from windlass_queue import Dead, Snooze, Windlass, current_job

jobs = Windlass()


class NoTransport(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        pass


def keep(event, _hint):
    error = event.get("exception", {"values": [{}]})["values"][-1]
    crumbs = [it["message"] for it in event["breadcrumbs"]["values"] if it.get("category") == "shop"]
    user, job = event.get("user", {}).get("id"), event.get("contexts", {}).get("job", {})
    with open(os.environ["SENTRY_EVENTS"], "a") as file:
        marks = [error["mechanism"]["handled"], event["contexts"]["trace"]["trace_id"]]
        file.write(json.dumps([job.get("id"), job.get("attempt"), error.get("value"), user, crumbs, *marks]) + "\n")


if "SENTRY_EVENTS" in os.environ:
    integrations = [LoggingIntegration(event_level=logging.ERROR)]
    sentry_sdk.init(transport=NoTransport(), before_send=keep, integrations=integrations, auto_session_tracking=False)
    logging.config.dictConfig({"version": 1})


def act(user, ending):
    if user:
        sentry_sdk.set_user({"id": user})
        sentry_sdk.add_breadcrumb(category="shop", message=user)
    if ending == "exit":
        os._exit(3)
    if ending == "timeout":
        current_job().stop.wait()
    elif ending:
        raise {"error": ValueError("broken"), "dead": Dead("no shop"), "snooze": Snooze("1h")}[ending]


@jobs.job(max_attempts=1, backoff="fixed:1ms")
def shared(user: str, ending: str) -> None:
    act(user, ending)


@jobs.job(max_attempts=1, isolate=True)
def isolated(user: str, ending: str) -> None:
    act(user, ending)


@jobs.job(max_attempts=1)
async def wait(user: str) -> None:
    act(user, "")
    await asyncio.sleep(600)

"""The command `manage.py windlass_worker`."""

import argparse
import os
import sys
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError, CommandParser
from django.db import connections

from windlass_queue import _cli
from windlass_queue.django import _outbox, _settings, _worker


class Command(BaseCommand):
    help = "Runs the project's @task and @jobs.job functions."

    _target = _worker.load.__name__

    def run_from_argv(self, argv: list[str]) -> None:
        if _worker.is_repeating_set_up:
            return
        # Any other program that calls this command could repeat its own work if it ran again.
        if argv[1:] == sys.argv[1:] and os.path.isfile(sys.argv[0]):
            self._target = _worker.load_through_script.__name__
        super().run_from_argv(argv)

    def add_arguments(self, parser: CommandParser) -> None:
        _cli.add_arguments(parser)

    def handle(self, *args: Any, **options: Any) -> None:
        try:
            found = _worker.find_windlass_objects()
        except (ImproperlyConfigured, ValueError) as error:
            raise CommandError(error) from error
        if options["queues"] is None and not options["strict"]:
            # `using(queue_name=...)` can send a task to any of the allowed queues.
            allowed = {queue for entry in _settings.entries() for queue in entry.queues()}
            options["queues"] = sorted(allowed | {handler.queue for jobs in found for handler in jobs._handlers.all()})
            options["has_configured_queues"] = True
        # The supervisor would keep a connection that was opened during the imports for as long as it runs.
        connections.close_all()
        with _outbox.watching_outboxes():
            status = _cli.run([f"{_worker.__name__}:{self._target}"], argparse.Namespace(**options))
        if status:
            sys.exit(status)

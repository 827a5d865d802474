"""Writes jobs to the table `windlass_unsent` in their transaction, sends them after the commit, and deletes the rows."""

import contextlib
import itertools
import os
import time
from collections.abc import Sequence
from concurrent.futures import Future
from typing import Any

from django.db import Error, OperationalError, ProgrammingError
from django.db.transaction import TransactionManagementError

from .._client import Prepared, Receipt, Server, path_of
from .._core import derived_id, log
from .._errors import WindlassError, is_transient
from .._quantities import now_ms
from ._client import windlass_of
from ._settings import entry_for
from ._unsent import address, is_final, missing_table, refuse, resend_soon, rows_of

#: How long other processes leave a new row to the process that has written it, in milliseconds. The second
#: value applies while the transaction of another database may still roll back.
_OWN_MS, _UNDECIDED_MS = 5_000, 600_000

_numbers = itertools.count()
#: The monotonic time at which this process last gave up on each server.
_gave_up: dict[tuple[str, str], float] = {}


class DeferredBatch:
    """The jobs of one request. `alias` is the database for their rows, or `None` for the server of a test."""

    def __init__(self, server: Server, batch: Sequence[Prepared], alias: str | None, *, is_undecided: bool) -> None:
        self._server, self._batch, self._alias, self._since = server, batch, alias, time.monotonic()
        self.receipts: list[Future[Receipt]] = [Future() for _ in batch]
        self._rows = [] if alias is None else self._write(alias, _UNDECIDED_MS if is_undecided else _OWN_MS)

    def _write(self, alias: str, own_ms: int) -> list[Any]:
        table, now, (url, namespace) = rows_of(alias), now_ms(), address(self._server)
        is_own = any(address(it)[0] == url for it in windlass_of(entry_for("default"))._servers())
        rows = [
            table.model(
                pk=f"{now}{next(_numbers):012x}{os.urandom(6).hex()}",
                job_id=id,
                url=url,
                namespace=namespace,
                is_own_server=is_own,
                path=path_of(job),
                body=data,
                sequence=derived_id(repr((namespace, job.queue, job.group))),
                due_ms=now + own_ms,
            )
            for job, id, data, _ in self._batch
        ]
        try:
            table.bulk_create(rows)
        except (OperationalError, ProgrammingError) as error:
            if isinstance(error, OperationalError) and "no such table" not in str(error):
                raise
            raise WindlassError(missing_table(alias), "no_outbox") from error
        return rows

    def _stored(self, part: range) -> Any:
        return rows_of(self._alias or "").filter(pk__in=[row.pk for row in self._rows[part.start : part.stop]])

    def discard(self) -> None:
        """Deletes the rows after the rollback of another database."""
        with contextlib.suppress(TransactionManagementError):  # Their transaction is about to roll back too.
            self._stored(range(len(self._rows))).delete()

    def send(self) -> None:
        """Raises nothing, because an exception would cancel the remaining callbacks of the commit."""
        try:
            self._send(range(len(self._batch)))
        except Error as error:
            log.warning("the table windlass_unsent could not be updated, so its jobs are sent again: %s", error)

    def _send(self, part: range) -> None:
        # A failure since the enqueue belongs to the same commit, which waits for the timeout only once.
        if self._alias and (_gave_up.get(address(self._server), 0) > self._since or self._would_overtake(part)):
            return self._postpone(part, "earlier jobs are waiting")
        try:
            receipts = self._server.store(self._batch[part.start : part.stop])
        except WindlassError as error:
            if is_transient(error):
                _gave_up[address(self._server)] = time.monotonic()
            elif len(part) > 1:
                # The server refuses a whole batch because of one job.
                for n in part:
                    self._send(range(n, n + 1))
                return None
            return self._refuse(part.start, error) if is_final(error) else self._postpone(part, error)
        for n, receipt in zip(part, receipts, strict=True):
            if (refusal := receipt.error_for(self._batch[n].job)) is None:
                self.receipts[n].set_result(receipt)
            else:
                self._refuse(n, refusal)
        if self._alias:
            self._stored(part).filter(refused=None).delete()
        return None

    def _would_overtake(self, part: range) -> bool:
        """A group may be ordered, and a late job with a unique key could replace a newer one."""
        sequences = {self._rows[n].sequence for n in part if self._batch[n].job.group or self._batch[n].job.unique}
        earlier = rows_of(self._alias or "").filter(pk__lt=self._rows[part.start].pk, sequence__in=sequences)
        return bool(sequences and earlier.filter(refused=None, due_ms__lte=now_ms()).exists())

    def _refuse(self, n: int, error: WindlassError) -> None:
        if self._alias is None:
            log.error("job %s was refused after the commit: %s", self._batch[n].id, error)
        else:
            refuse(self._alias, self._rows[n], error)

    def _postpone(self, part: range, cause: object) -> None:
        for n in part:
            log.warning("job %s could not be sent after the commit, and waits: %s", self._batch[n].id, cause)
        if self._alias is not None:
            self._stored(part).update(due_ms=0)
            resend_soon(self._alias, self._server)

"""The pytest plugin of `windlass_queue`.

pytest loads every installed plugin in every run. This one is a separate package that imports `windlass_queue` only
when a test uses one of its fixtures.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from windlass_queue.testing import Fake, LocalServer


@pytest.fixture
def windlass_fake() -> Iterator[Fake]:
    """Records the jobs of every `Windlass` in memory. `run_all()` runs them."""
    from windlass_queue import testing

    with testing.windlass_fake() as fake:
        yield fake


@pytest.fixture
def windlass_outbox() -> str | None:
    """The URL of the PostgreSQL database whose outbox `windlass_server` reads. Override it to test `tx=`."""
    return None


@pytest.fixture
def windlass_server(windlass_outbox: str | None) -> Iterator[LocalServer]:
    """Sends the jobs of every `Windlass` to a new server. `advance()` moves its clock, and `run_all()` runs them."""
    from windlass_queue import testing

    with testing.windlass_server(outbox=windlass_outbox) as server:
        yield server

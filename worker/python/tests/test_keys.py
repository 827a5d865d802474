"""Idempotency keys and unique keys are equal exactly if the work is the same."""

import asyncio
import math
import uuid
from datetime import datetime, timedelta, timezone
from decimal import Decimal

import pydantic
import pytest

from windlass_queue import Unique, Windlass


class NotAvailable:
    """Compares as `pandas.NA` does."""

    def __eq__(self, other):
        return self

    def __bool__(self):
        raise TypeError("boolean value of NA is ambiguous")


@pytest.mark.parametrize("missing", [math.nan, Decimal("NaN"), Decimal("sNaN"), NotAvailable()])
def test_missing_value_is_refused_as_a_key(windlass_fake, missing):
    app = Windlass()
    load = app.job(kind="load")(lambda row=0: None)
    for call in (
        lambda: load.using(idempotency_key=missing).enqueue(),
        lambda: load.using(idempotency_key=missing).row(),
        lambda: asyncio.run(load.using(idempotency_key=missing).aenqueue()),
        lambda: app.publish("rows", idempotency_key=missing),
        lambda: app.publish_many([("rows", 1, {"idempotency_key": missing})]),
    ):
        with pytest.raises(ValueError, match="stands for a missing value"):
            call()
    for options in ({"group": missing}, {"unique": Unique(key=missing)}):
        with pytest.raises(TypeError, match="must be a string"):
            load.using(**options)
    with pytest.raises(TypeError, match="invalid arguments"):
        load.using(unique=Unique(by=["row"])).enqueue(missing)
    assert windlass_fake.jobs == []


@pytest.mark.parametrize("key", [0, 7.5, Decimal(7), uuid.uuid4(), ("a", 1)])
def test_idempotency_key_of_another_type_counts_as_its_text(windlass_fake, key):
    load = Windlass().job(kind="load")(lambda: None)
    assert load.using(idempotency_key=key).enqueue().id == load.using(idempotency_key=str(key)).enqueue().id


NOON = datetime(2030, 1, 1, 12, tzinfo=timezone.utc)
NOON_ELSEWHERE = NOON.astimezone(timezone(timedelta(hours=1)))


class Line(pydantic.BaseModel):
    price: Decimal
    tax: Decimal


def bill(due: datetime, lines: list[Line], sent: datetime) -> None: ...


@pytest.mark.parametrize("strict", [False, True])
def test_normalized_unique_key_is_the_same_for_equal_times_and_decimals(runner, strict):
    as_written = Windlass(strict_values=strict).job(unique=Unique(by=["due", "lines.price"]))(bill)
    normalized = as_written.using(unique=Unique(by=["due", "lines.price"], normalize=True))
    holder = as_written.enqueue(NOON, [Line(price="10", tax="0")], NOON)
    equal = NOON_ELSEWHERE, [Line(price="10.00", tax="1.50")], NOON_ELSEWHERE
    assert (as_written.find(*equal), normalized.find(*equal).id) == (None, holder.id)
    assert normalized.job(*equal).payload == {
        "due": "2030-01-01T12:00:00Z",
        "lines": [{"price": "10", "tax": "1.50"}],
        "sent": "2030-01-01T13:00:00+01:00",
    }


def test_normalized_message_keeps_its_values(windlass_fake):
    long = "1." + "1" * 40
    values = [*map(Decimal, ["-0.0", "1E+2", "-0.0100", f"{long}0", "10E+999"]), "1.10", NOON.replace(tzinfo=None)]
    Windlass(strict_values=False).publish("prices", values, unique=Unique(normalize=True))
    assert windlass_fake.published() == [["0", "100", "-0.01", long, "1E+1000", "1.10", "2030-01-01T12:00:00"]]


def test_job_with_rerun_enqueues_its_own_successor(windlass_server):
    app = Windlass()

    @app.job(unique=Unique(by=["feed"], rerun=True))
    def poll(feed: str, page: int) -> None:
        if page < 3:
            poll.enqueue(feed, page + 1)

    poll.enqueue("news", 1)
    assert windlass_server.run_all(app) == 3


@pytest.mark.parametrize("word", ["nan", "NaN", "NaT", "None", "<NA>"])
def test_text_of_a_missing_value_in_a_key_causes_one_warning(windlass_fake, caplog, word):
    load = Windlass().job(kind=f"load-{word.encode().hex()}")(lambda: None)
    for text in ("banana", "Nonesuch-1", "nan7", "f\u00e9nan"):
        load.using(idempotency_key=text, unique=Unique(key=text), group=text).enqueue()
    assert caplog.messages == []
    for text in (f"order_{word}", f"{word}:7"):
        load.using(idempotency_key=text, unique=Unique(key=text), group=text).enqueue()
    names = ("idempotency_key", "the unique key", "group")
    assert [f"{name} contains {word!r}" in it for name, it in zip(names, caplog.messages, strict=True)] == [True] * 3

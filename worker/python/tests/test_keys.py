"""Idempotency keys and unique keys are equal exactly if the work is the same."""

import asyncio
import math
import uuid
from decimal import Decimal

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

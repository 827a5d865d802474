"""A job is never dropped silently because of a key, and equal arguments have equal keys."""

import asyncio
import json
import secrets
from typing import Annotated

import pytest
from pydantic import BaseModel, BeforeValidator, PlainSerializer, SecretStr
from support import DEADLINE, running_worker, until

from windlass_queue import Unique, Windlass, WindlassError, current_job


def seal(text):
    return f"{secrets.token_hex(8)}~{text.encode().hex()}"


def unseal(text):
    return bytes.fromhex(text.partition("~")[2]).decode() if isinstance(text, str) and "~" in text else text


Sealed = Annotated[str, BeforeValidator(unseal), PlainSerializer(seal)]
SealedSecret = Annotated[SecretStr, BeforeValidator(unseal), PlainSerializer(lambda it: seal(it.get_secret_value()))]


class Contact(BaseModel):
    ssn: Sealed
    country: str = "US"


def pay(amount: int) -> int:
    return amount


def verify(contact: Contact, shop: int = 1) -> None: ...


@pytest.mark.parametrize(
    "enqueue",
    [
        lambda job, amount: job.enqueue(amount),
        lambda job, amount: asyncio.run(job.aenqueue(amount)),
        lambda job, amount: job.app.enqueue_many([job.job(amount)])[0],
    ],
    ids=["one", "async", "many"],
)
def test_idempotency_key_with_another_payload_raises_with_the_existing_job(runner, enqueue):
    keyed = Windlass().job(pay).using(idempotency_key="order-7")
    first = enqueue(keyed, 10)
    assert enqueue(keyed, 10).duplicate
    with pytest.raises(WindlassError, match="another payload") as raised:
        enqueue(keyed, 999)
    assert (raised.value.code, raised.value.handle.id) == ("idempotency_key_reused", first.id)
    assert "order-7" not in str(raised.value)


def test_idempotency_key_with_another_payload_is_a_duplicate_in_a_handler(runner):
    app = Windlass()
    keyed = app.job(pay).using(idempotency_key="order-7")
    handle = app.job(kind="parent")(lambda: [keyed.enqueue(it).duplicate for it in (10, 999)]).enqueue()
    runner.run_all(app)
    assert handle.result() == [False, True]


def test_different_messages_of_one_call_cannot_share_an_idempotency_key(windlass_fake):
    with pytest.raises(ValueError, match="the same idempotency key"):
        Windlass().publish_many([("paid", it, {"idempotency_key": "a"}) for it in (1, 2)])


def test_idempotency_key_compares_encrypted_arguments_as_they_were_passed(runner):
    keyed = Windlass().job(verify).using(idempotency_key="a")
    assert [keyed.enqueue(Contact(ssn="078")).duplicate for _ in range(2)] == [False, True]
    with pytest.raises(WindlassError, match="another payload"):
        keyed.enqueue(Contact(ssn="219"))


@pytest.mark.parametrize("by", [[], ["contact"], ["contact.ssn", "shop"]])
def test_unique_key_of_encrypted_arguments_is_that_of_their_values(jobs, server, by):
    job_type = jobs.job(unique=Unique(by=by))(verify)
    first, again, other = (job_type.enqueue(Contact(ssn=it)) for it in ("078-05", "078-05", "219-09"))
    assert (again.id, other.duplicate, job_type.find(Contact(ssn="078-05")).id) == (first.id, False, first.id)
    assert "078-05" not in json.dumps(server.job(first))


def test_unique_key_without_an_encrypted_value_keeps_its_paths():
    job = Windlass().job(unique=Unique(by=["shop"]))(verify).job(Contact(ssn="078"))
    assert job._body()["unique"] == {"by": ["shop"]}


@pytest.mark.parametrize(
    ("annotation", "make"),
    [
        (set[Sealed], lambda it: {it, "b", "c", "d"}),
        (dict[Sealed, list[Sealed]], lambda it: {"key": [it]}),
        (SealedSecret, SecretStr),
    ],
)
def test_passed_form_is_equal_only_for_equal_arguments(annotation, make):
    def take(value): ...

    take.__annotations__ = {"value": annotation}
    first, again, other = (Windlass().job(take).job(make(it))._passed() for it in "aaz")
    assert first == again != other


def test_handler_that_enqueues_its_own_unique_key_gets_an_error(runner):
    app, errors = Windlass(), []

    @app.job(unique=Unique(by=["shop"]))
    def crawl(shop: int, page: int) -> None:
        if shop == 1:
            crawl.enqueue(2, 1)
            with pytest.raises(WindlassError, match="rerun=True") as raised:
                crawl.enqueue(shop, page + 1)
            errors.append(raised.value.code)

    crawl.enqueue(1, 1)
    runner.run_all(app)
    assert errors == ["own_unique_key"]


def test_own_unique_key_is_refused_in_a_transaction_too(jobs):
    @jobs.job(unique=Unique(), max_attempts=1)
    def crawl(shop: int) -> None:
        crawl.row(2)
        current_job().log("another key is accepted")
        crawl.row(shop)

    handle = crawl.enqueue(1)
    with running_worker(jobs):
        until(lambda: handle.status().state in ("dead", "succeeded"), DEADLINE)
    assert "its own unique key" in (error := handle.status().attempts[0].error) and "another key is accepted" in error


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        (Unique(key="k"), {"key": "k", "rerun": True, "per": "queue"}),
        (Unique(on_conflict="replace"), {"by": ["amount"], "rerun": True, "per": "queue", "on_conflict": "replace"}),
        (Unique(rerun=False, per="kind"), {"by": ["amount"], "per": "kind"}),
        (Unique(until="time", for_=1), {"by": ["amount"], "per": "queue", "until": "time", "for_ms": 1000}),
    ],
)
def test_using_changes_only_the_given_fields_of_unique(given, expected):
    job_type = Windlass().job(unique=Unique(by=["amount"], rerun=True, per="queue", normalize=True))(pay)
    assert job_type.using(unique=given).job(1)._body()["unique"] == expected

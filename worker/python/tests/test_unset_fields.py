"""The defaults of a model are sent, and a Python handler still knows which fields were unset."""

import base64
import json
import urllib.request
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import BaseModel
from support import DEADLINE, running_worker

from windlass_queue import Unique, Windlass, current_job
from windlass_queue._core import encode_marked, loads_marked, without_defaults, without_marked


class Line(BaseModel):
    count: int = 1
    note: str | None = None


class Event(BaseModel):
    kind: str = "paid"
    total: int = 0
    lines: list[Line] = []


def given_fields(event: Event) -> dict:
    return event.model_dump(exclude_unset=True)


def test_filter_sees_a_default(windlass_server):
    app = Windlass()
    app.subscribe("events", queue="billing", filter="args.kind:paid")(given_fields)
    assert app.publish("events", Event(total=5)).queues == 1


@pytest.mark.parametrize("strict", [False, True])
def test_nested_fields_are_sent_and_stay_unset(runner, strict):
    app, event = Windlass(strict_values=strict), Event(total=0, lines=[Line(), Line(count=1)] * 500)
    job = app.job(given_fields)
    handle, flow = job.enqueue(event), app.chain(job.job(event)).start()
    assert app._backend.get(handle.id, None)["payload"] == {"event": event.model_dump(exclude_none=True)}
    runner.run_all(app)
    assert handle.result() == flow.result() == given_fields(event)


def test_edited_value_is_not_removed(runner):
    job = Windlass().job(given_fields)
    handle = job.enqueue(Event(total=1, lines=[]))
    handle.update(payload=job.job(edited := Event(total=1, lines=[], kind="refunded")))
    runner.run_all(job.app)
    assert handle.result() == given_fields(edited)


@pytest.mark.parametrize("by", [[], ["event"], ["event.total"], ["event.total", "event.kind"], ["event.lines.count"]])
def test_unique_key_equals_that_of_a_payload_without_defaults(jobs, server, by):
    event, unique = Event(total=5, lines=[Line(), Line(count=2)]), Unique(by=by)
    body = {"kind": "given_fields", "payload": {"event": given_fields(event)}, "unique": unique._body()}
    job = jobs.job(unique=unique)(given_fields)
    assert server.request("POST", "/jobs", body)["id"] == job.enqueue(event).id == job.find(event).id


class Order(BaseModel):
    id: int
    region: str = "eu"


@pytest.mark.parametrize("by", [[], ["order.id", "order.region"]])
def test_equal_models_share_a_unique_key_with_and_without_strict_values(windlass_server, by):
    def ship(order: Order) -> list[str]:
        return sorted(order.model_fields_set)

    strict, lax = (Windlass(strict_values=it).job(unique=Unique(by=by))(ship) for it in (True, False))
    first = strict.enqueue(Order(id=1))
    assert strict.enqueue(Order(id=1, region="eu")).id == lax.enqueue(Order(id=1)).id == first.id
    windlass_server.run_all(strict.app)
    assert first.result() == ["id"]


@given(st.text(), st.recursive(st.sampled_from([0, 1, "a", None]), st.lists))
def test_foreign_header_leaves_the_payload_unchanged(text, listing):
    for header in (text, base64.b64encode(zlib.compress(json.dumps(listing).encode())).decode()):
        assert without_defaults({"a": [1]}, header) == {"a": [1]}


def test_result_has_its_defaults_and_python_readers_see_them_as_unset(server):
    app = Windlass(server.url, timeout=DEADLINE)
    given = {"total": 0, "lines": [{}, {"count": 1}]}

    @app.job
    def load() -> Event:
        return Event(total=0, lines=[Line(), Line(count=1)])

    @app.job
    def parent() -> dict:
        return given_fields(current_job().run_all("all", [load.job()])[0])

    flow = app.workflow()
    flow.add(app.job(given_fields), flow.add(load))
    with running_worker(app):
        handle = load.enqueue()
        assert given_fields(handle.result(DEADLINE)) == given
        assert flow.start().result(timeout=DEADLINE) == parent.enqueue().result(DEADLINE) == given
    with urllib.request.urlopen(f"{server.url}/api/v1/jobs/{handle.id}") as response:
        whole = {"kind": "paid", "total": 0, "lines": [{"count": 1}] * 2}
        assert json.load(response)["result"] == whole


@given(st.dictionaries(st.text(), st.text(' \t":,{\\k')), st.text(), st.sampled_from([None, "\t"]))
def test_marks_of_a_result_hide_only_its_defaults(plain, name, indent):
    plain.pop(name, None)
    data = encode_marked([plain], [((0,), {name: {"inner": 1}})])
    assert json.loads(data) == loads_marked(data) == [plain | {name: {"inner": 1}}]
    assert without_marked(loads_marked(data)) == [plain]
    assert without_marked(loads_marked(json.dumps(plain, indent=indent, separators=(",", " \t:")).encode())) == plain


def test_reader_without_the_same_default_gets_the_stored_one(server):
    app = Windlass(server.url, timeout=DEADLINE)

    class Changed(BaseModel):
        count: int = 2

    @app.job
    def load() -> Line:
        return Line()

    @app.job
    def read(plain: dict, changed: Changed) -> list[int]:
        return [plain["count"], changed.count]

    flow = app.workflow()
    flow.add(read, (line := flow.add(load)), line)
    with running_worker(app):
        assert flow.start().result(timeout=DEADLINE) == [1, 1]

"""Jobs have OpenTelemetry spans once the application has set a tracer provider."""

import json
import subprocess
import sys
import time
import types

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from support import DEADLINE, running_worker, until

import windlass_queue._client.spans as _spans
from windlass_queue import Dead, JobFailed, QueueFull, Retry, Snooze, current_job

TRACE_ID, SPAN_ID = 0x0AF7651916CD43DD8448EB211C80319C, 0xB9C7C989F97918E1
PARENT = {"traceparent": f"00-{TRACE_ID:032x}-{SPAN_ID:016x}-01", "tracestate": "rojo=1"}


class Recorded:
    """The spans of a provider."""

    def __init__(self):
        self._exporter, self.provider = InMemorySpanExporter(), TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.start = self.provider.get_tracer("shop").start_as_current_span

    def all(self, name):
        return [span for span in self._exporter.get_finished_spans() if span.name == name]

    def one(self, name):
        (span,) = until(lambda: self.all(name))
        return span


@pytest.fixture
def spans(monkeypatch):
    # The real global provider can be set only once, and would then affect all other tests.
    recorded = Recorded()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: recorded.provider)
    return recorded


def links(span):
    return [link.context.span_id for link in span.links]


def traceparent(span):
    return f"00-{span.context.trace_id:032x}-{span.context.span_id:016x}-{span.context.trace_flags:02x}"


def test_request_job_and_child_job_are_one_trace(jobs, spans):
    @jobs.job(queue="shop")
    async def order() -> None:
        await receipt.aenqueue()

    @jobs.job
    def receipt() -> None:
        with spans.start("render"):
            raise Dead("no font")

    with spans.start("request"):
        handle = order.enqueue()
    with running_worker(jobs):
        names = ["request", "enqueue order", "process order", "enqueue receipt", "process receipt", "render"]
        chain = [spans.one(name) for name in names]
    assert [span.parent.span_id for span in chain[1:]] == [span.context.span_id for span in chain[:-1]]
    assert len({span.context.trace_id for span in chain}) == 1
    _, enqueue, process, _, failed, _ = chain
    wait = spans.one("wait order")
    assert (enqueue.kind.name, process.kind.name) == ("PRODUCER", "CONSUMER")
    assert links(process) == [wait.parent.span_id] == [enqueue.context.span_id]
    assert wait.start_time <= enqueue.end_time < wait.end_time <= process.start_time
    for span in (enqueue, wait, process):
        assert (span.attributes["messaging.message.id"], span.attributes["windlass.job.kind"]) == (handle.id, "order")
        assert (span.attributes["messaging.destination.name"], span.status.is_unset) == ("shop", True)
    assert (failed.status.description, failed.attributes["error.type"]) == ("Dead: no font", "Dead")


def test_retry_begins_a_trace_that_links_to_the_enqueue(jobs, spans):
    @jobs.job
    def flaky() -> dict[str, str]:
        if current_job().attempt == 1:
            raise Retry(after=0)
        return current_job().headers

    with running_worker(jobs):
        assert flaky.using(headers=PARENT).enqueue().result(timeout=DEADLINE) == PARENT
    first, second = spans.all("process flaky")
    assert (first.context.trace_id, first.context.trace_state["rojo"], first.parent.span_id) == (TRACE_ID, "1", SPAN_ID)
    assert (second.parent, links(second), second.attributes["windlass.job.attempt"]) == (None, [SPAN_ID], 2)
    assert (len(spans.all("wait flaky")), spans.all("enqueue flaky")) == (1, [])


@pytest.mark.parametrize(("header", "waited", "linked"), [(PARENT["traceparent"], 61, [SPAN_ID]), ("00-1-2-01", 0, [])])
def test_late_job_or_invalid_header_begins_a_trace(jobs, spans, windlass_fake, monkeypatch, header, waited, linked):
    @jobs.job
    def late() -> None:
        raise Snooze("1h")

    late.using(headers={"traceparent": header}).enqueue()
    monkeypatch.setattr(_spans, "time", types.SimpleNamespace(time_ns=lambda: time.time_ns() + waited * 10**9))
    with spans.start("test"):
        windlass_fake.run_all(jobs)
    process = spans.one("process late")
    assert (process.parent, links(process), process.status.is_unset, spans.all("wait late")) == (None, linked, True, [])


def test_handler_for_many_jobs_runs_in_a_span_that_links_to_each_job(jobs, spans):
    @jobs.many(max_jobs=2, max_wait=DEADLINE)
    def index(items: list[int]) -> list[Exception | None]:
        with spans.start("bulk index"):
            return [Dead("too large") if item else None for item in items]

    _, last = jobs.enqueue_many([index.job(0), index.job(1)])
    with running_worker(jobs), pytest.raises(JobFailed):
        last.result(timeout=DEADLINE)
    batch, processed = spans.one("batch index"), spans.all("process index")
    assert [span.parent.span_id for span in processed] == [it.context.span_id for it in spans.all("enqueue index")]
    assert (batch.parent, links(batch)) == (None, [span.context.span_id for span in processed])
    assert [span.status.is_ok for span in (*processed, batch)] == [True, False, False]
    assert spans.one("bulk index").parent.span_id == batch.context.span_id


def test_messages_rows_and_refused_jobs_have_enqueue_spans(server, jobs, spans):
    @jobs.subscribe("orders.*", queue="billing")
    def bill(order: int) -> None: ...

    @jobs.job
    def report() -> None: ...

    jobs.limit_length("default", max_length=0)
    with running_worker(jobs):
        jobs.publish("orders.created", 7)
        assert spans.one("process orders.created").parent.span_id == spans.one("enqueue orders.created").context.span_id
    row = jobs.message_row("orders.paid", 7)
    assert json.loads(row.job)["headers"] == {"traceparent": traceparent(spans.one("enqueue orders.paid"))}
    with pytest.raises(QueueFull):
        report.enqueue()
    assert spans.one("enqueue report").attributes["error.type"] == "QueueFull"


def test_job_without_room_for_more_headers_is_enqueued_unchanged(server, jobs, spans):
    headers = {f"h{n}": "" for n in range(32)}
    handle = jobs.job(kind="full", headers=headers)(lambda: None).enqueue()
    assert dict(server.job(handle)["headers"]) == headers


@pytest.mark.parametrize("method", ["on_start", "on_end"])
def test_broken_span_processor_affects_no_job(jobs, spans, monkeypatch, method):
    monkeypatch.setattr(SimpleSpanProcessor, method, lambda *_, **__: 1 / 0)
    handle = jobs.job(kind="answer")(lambda: 42).enqueue()
    with running_worker(jobs):
        assert handle.result(timeout=DEADLINE) == 42


def test_spans_can_be_disabled(server, jobs, spans, monkeypatch):
    monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "redis, windlass")
    handle = jobs.job(kind="quiet")(lambda: None).enqueue()
    assert not server.job(handle)["headers"] and spans.all("enqueue quiet") == []


def test_opentelemetry_is_used_only_once_the_application_has_set_a_provider():
    script = """
import sys
from windlass_queue import Windlass
jobs = Windlass()
is_traced = lambda: "traceparent" in jobs.message_row("a").job
assert not is_traced() and "opentelemetry" not in sys.modules
from opentelemetry import trace
assert not is_traced()
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
assert is_traced()
"""
    subprocess.run([sys.executable, "-c", script], check=True, timeout=DEADLINE)


def test_workflow_is_one_trace_and_a_suspension_is_no_error(windlass_fake, jobs, spans, caplog):
    @jobs.job
    def nap() -> None:
        current_job().sleep("nap", 1)

    with spans.start("request") as request:
        jobs.chain(nap).start()
    windlass_fake.run_all(jobs)
    span = spans.one("process nap")
    assert span.context.trace_id == request.context.trace_id
    assert (span.status.is_ok, span.events, caplog.records) == (True, (), [])


def test_spans_name_the_server_and_the_module_of_an_error(jobs, server, spans):
    jobs.job(kind="parse", max_attempts=1)(lambda: json.loads("{")).enqueue()
    with running_worker(jobs):
        enqueue, process = spans.one("enqueue parse"), spans.one("process parse")
    assert process.attributes["error.type"] == "json.decoder.JSONDecodeError"
    for span in (enqueue, process):
        assert f"{span.attributes['server.address']}:{span.attributes['server.port']}" == server.address

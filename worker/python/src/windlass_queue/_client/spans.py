"""Creates the spans `enqueue`, `wait`, `process` and `batch`. Only `tracing` may import this module."""

from __future__ import annotations

import contextlib
import functools
import time
import urllib.parse
from collections.abc import Iterator, Sequence
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import Link, Span, SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from .._core import OutgoingJob, RunningJob, class_path, log, safe_text, without_none
from .._errors import Snooze
from .._transport import VERSION

#: A job that waits longer begins its own trace, because tracing systems expect traces to be short.
_SAME_TRACE_NS_MAX = 60 * 10**9
#: The limit for the description of a failed span. The span's event has the whole exception.
_DESCRIPTION_CHARACTERS_MAX = 500
#: Other workers expect this format, whichever propagators the application has configured.
_W3C = TraceContextTextMapPropagator()


def of_global_provider() -> Spans | None:
    provider = trace.get_tracer_provider()
    return None if isinstance(provider, (trace.ProxyTracerProvider, trace.NoOpTracerProvider)) else _of(provider)


@functools.lru_cache(maxsize=1)
def _of(provider: trace.TracerProvider) -> Spans:
    return Spans(provider.get_tracer("windlass", VERSION))


class Spans:
    """Starts and ends the spans of one tracer."""

    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer

    def _start(self, name: str, *args: Any, **options: Any) -> Span:
        with _logging_errors():
            return self._tracer.start_span(name, *args, **options)
        return trace.INVALID_SPAN

    def enqueue(self, job: OutgoingJob[Any], urls: Sequence[str]) -> tuple[Span, dict[str, str]]:
        """Starts the span of an outgoing job or message. Also returns the headers that refer to the span."""
        attributes = _attributes("enqueue", job.topic or job.queue, job.kind) | _address_of(urls)
        # A job of a workflow has no id yet.
        attributes |= without_none({"messaging.message.id": job.id, "messaging.operation.type": "send"})
        span = self._start(f"enqueue {job.kind}", kind=SpanKind.PRODUCER, attributes=attributes)
        headers: dict[str, str] = {}
        _W3C.inject(headers, trace.set_span_in_context(span))
        return span, headers

    def process(self, job: RunningJob) -> Span:
        """Starts the span of an attempt. If it continues the trace of the enqueue, also records the wait."""
        of_job: dict[str, Any] = {"messaging.message.id": job.id, "windlass.job.attempt": job.attempt}
        of_job |= _address_of(job.flows.urls)
        # A header that is set from a file or a shell may end with a line break.
        carrier = {name: job.headers.get(name, "").strip() for name in ("traceparent", "tracestate")}
        remote, parent = _W3C.extract(carrier, Context()), Context()
        enqueue = trace.get_current_span(remote).get_span_context()
        now, enqueued_at = time.time_ns(), int(job.delivery["enqueued_at"]) * 10**6
        if enqueue.is_valid and job.attempt == 1 and now - enqueued_at <= _SAME_TRACE_NS_MAX:
            parent, attributes = remote, _attributes("wait", job.queue, job.kind) | of_job
            # The server's clock may be ahead of this one.
            start = min(enqueued_at, now)
            self.end(self._start(f"wait {job.kind}", parent, attributes=attributes, start_time=start), None)
        attributes = _attributes("process", job.queue, job.kind) | of_job | {"messaging.operation.type": "process"}
        links = [Link(enqueue)] if enqueue.is_valid else []
        return self._start(f"process {job.kind}", parent, SpanKind.CONSUMER, attributes, links)

    def batch(self, first: RunningJob, jobs: Sequence[Span]) -> Span:
        """Starts the span of a call of a handler for many jobs. It begins a trace, and links to each job's."""
        attributes = _attributes("batch", first.queue, first.kind) | {"messaging.batch.message_count": len(jobs)}
        links = [Link(job.get_span_context()) for job in jobs]
        return self._start(f"batch {first.kind}", Context(), attributes=attributes, links=links)

    @staticmethod
    @contextlib.contextmanager
    def inside(span: Span) -> Iterator[None]:
        with trace.use_span(span, record_exception=False, set_status_on_exception=False):
            yield

    @staticmethod
    def end(span: Span, error: BaseException | None) -> None:
        if error is not None and not isinstance(error, Snooze):
            name = type(error).__name__
            # The modules of this package are private, so its own exceptions go by their bare names.
            is_own = type(error).__module__.startswith("windlass_queue.")
            span.set_attribute("error.type", name if is_own else class_path(error))
            span.set_status(StatusCode.ERROR, f"{name}: {safe_text(error)}"[:_DESCRIPTION_CHARACTERS_MAX])
            with _logging_errors():
                span.record_exception(error)
        with _logging_errors():
            span.end()


@contextlib.contextmanager
def _logging_errors() -> Iterator[None]:
    """An error in the application's sampler or span processor must not affect a job."""
    try:
        yield
    except Exception:
        log.exception("a span could not be recorded")


def _address_of(urls: Sequence[str]) -> dict[str, Any]:
    """Names the first node of a connection. The fake of a test has none."""
    if not urls:
        return {}
    url = urllib.parse.urlsplit(urls[0])
    return {"server.address": url.hostname, "server.port": url.port or (443 if url.scheme == "https" else 80)}


def _attributes(operation: str, destination: str, kind: str) -> dict[str, Any]:
    return {
        "messaging.system": "windlass",
        "messaging.operation.name": operation,
        "messaging.destination.name": destination,
        "windlass.job.kind": kind,
    }

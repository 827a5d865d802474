"""The Python side of a trace: runs a job of the kind `resize`, which enqueues `notify`, and prints its spans."""

import asyncio
import json

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from windlass_queue import Windlass

exporter, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
jobs = Windlass(timeout=60)
has_run = asyncio.Event()


@jobs.job
def notify() -> None:
    """The TypeScript worker runs this job."""


@jobs.job(queue="python")
async def resize() -> None:
    await notify.aenqueue()
    has_run.set()


async def main() -> None:
    async with jobs.worker(queues=["python"]):
        await asyncio.wait_for(has_run.wait(), 60)


asyncio.run(main())
for span in exporter.get_finished_spans():
    ids = {"trace": f"{span.context.trace_id:032x}", "id": f"{span.context.span_id:016x}"}
    print(json.dumps({"name": span.name, "parent": f"{span.parent.span_id:016x}", **ids}))

"""Input for mypy. Each line with the comment `wrong` must have an error of that code, and no other line may."""

from dataclasses import dataclass

from typing_extensions import assert_type

from windlass_queue import TIMED_OUT, BatchCounts, Dead, Handle, JobType, Signal, TimedOut, Windlass, current_job

jobs = Windlass()


@dataclass
class Doc:
    text: str


@jobs.job
def add(a: int, b: int = 0) -> int:
    return a + b


@jobs.job(queue="mail", timeout="2m")
async def send(order: int, *, to: str) -> Doc:
    return Doc(f"{order} {to}")


@jobs.many(max_jobs=10)
def index(docs: list[Doc]) -> list[int | Dead]:
    return [len(doc.text) for doc in docs]


@jobs.many()
async def store(docs: list[Doc]) -> None: ...


@jobs.many()
async def measure(docs: list[Doc]) -> list[float]:
    return [len(doc.text) for doc in docs]


async def correct() -> None:
    assert_type(add(1, 2), int)
    assert_type(await send(1, to="ada"), Doc)
    assert_type(add.enqueue(1).result(), int)
    assert_type(await (await send.using(delay=60).aenqueue(1, to="ada")).aresult(), Doc)
    assert_type(jobs.enqueue_many(add.job(n) for n in range(3)), list[Handle[int]])
    assert_type(index.using(group="a").enqueue(Doc("a")).result(), int)
    assert_type(store.enqueue(Doc("a")), Handle[None])
    assert_type(measure.enqueue(Doc("a")).result(), float)
    jobs.enqueue_many([add.job(1), send.job(1, to="ada")])
    assert_type(await send.afind(1, to="ada"), Handle[Doc] | None)
    add.enqueue(1).update(payload=add.job(2), delay="1m")
    jobs.retain("mail", succeeded="7d", dead=None)
    jobs.limit("mail", kind=send, at_once=1)
    annotated: JobType[[int], int] = add
    annotated.enqueue(1)


async def workflows() -> None:
    flow = jobs.workflow()
    first, mails = flow.add(add, 1), flow.batch("mails")
    sent = flow.add(send, first.on("end"), to="ada").after(mails).named("sent")
    run = await flow.astart()
    assert_type(run.result(sent), Doc)
    assert_type(await run.aresult(mails), BatchCounts)
    assert_type(run.job(first), Handle[int])
    assert_type(jobs.chain(add.job(1), add, send.job(1, to="ada")).start().result(), Doc)
    assert_type(jobs.chain(send.job(1, to="ada"), index).start().result(), int)
    flow.add(send, first, to=2)  # wrong: arg-type
    flow.add(send, first, too="ada")  # wrong: call-arg
    first.on("failure")  # wrong: arg-type
    run.fill(mails, [add])  # wrong: list-item


async def fetch(order: int) -> Doc:
    return Doc(str(order))


async def steps() -> None:
    job = current_job()
    assert_type(job.step("a", add, 1), int)
    assert_type(await job.astep("b", fetch, 1), Doc)
    assert_type(await job.astep("c", add, 1), int)
    assert_type(job.saved("d", int), int | None)
    assert_type(job.wait_for("e", Doc), Doc)
    if (doc := await job.await_for("f", Doc, timeout="1d")) is not TIMED_OUT:
        assert_type(doc, Doc)
    assert_type(job.run_all("g", [add.job(1)]), list[int])
    assert_type(await job.arun_all("h", [add.job(1)], on="end"), list[int | None])
    assert_type(job.run_all("i", [add.job(1)], results=False), None)
    assert_type(await job.arun_all("j", [add.job(1)], on="end", results=False), None)
    assert_type(job.try_step("l", lambda: add(1), attempts=3), int)
    assert_type(await job.atry_step("m", lambda: job.areceive("n", Doc)), Doc)
    assert_type(job.wait_for_first("o", ["p"], Doc).value, Doc)
    assert_type(job.loop("q", add, 0), int)
    job.wait_for("r", "2s")
    job.receive("s", Doc, timeout=1).text.upper()  # wrong: union-attr
    job.try_step("t", add)  # wrong: arg-type
    job.step("i", add, "one")  # wrong: arg-type
    job.wait_for("j", Doc, timeout=1).text.upper()  # wrong: union-attr
    job.asleep("k", 1)  # wrong: unused-coroutine


async def signals() -> None:
    job, edited = current_job(), Signal("edited", Doc)
    assert_type(job.wait_for(edited), Doc)
    assert_type(await job.areceive(edited, timeout=1), Doc | TimedOut)
    assert_type(job.run_all("a", [add.job(1)], on="first_failure", timeout="1h"), list[int])
    job.wait_for_first("b", [edited, Signal("count", int), "plain"])
    add.by_key("a").signal(edited, Doc("a"))
    add.by_key("a").signal("plain", 1)
    add.handle("a").signal("plain")
    add.by_key("a").signal(edited, "a")  # wrong: misc
    await add.by_idempotency_key("a").asend(edited, 1)  # wrong: misc


def incorrect() -> None:
    add.enqueue("one")  # wrong: arg-type
    add.using(delay=1).enqueue()  # wrong: call-arg
    add.delay(1)  # wrong: attr-defined
    add.using(dealy=1)  # wrong: call-arg
    add.using(priority="high")  # wrong: arg-type
    add.enqueue(1).result().upper()  # wrong: attr-defined
    send.job(1, to=2)  # wrong: arg-type
    send.aenqueue(1, to="ada")  # wrong: unused-coroutine
    index.enqueue([Doc("a")])  # wrong: arg-type
    add.find("one")  # wrong: arg-type
    add.find_by_key("a").cancel()  # wrong: union-attr
    add.enqueue(1).update(payload={"a": 2})  # wrong: arg-type
    jobs.retain("mail", failed="1d")  # wrong: call-arg
    jobs.job(retries=3)  # wrong: call-overload
    jobs.publish("topic", 1, queue="mail")  # wrong: call-arg

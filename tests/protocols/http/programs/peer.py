"""The Python side of packages.rs. peer.mjs does the same in JavaScript."""

from dataclasses import dataclass

from windlass_queue import Windlass

jobs = Windlass()


@dataclass
class News:
    sender: str


@jobs.job(queue="python")
def greet(name: str) -> str:
    return f"python greets {name}"


@jobs.job(queue="python")
def call(queue: str) -> str:
    return greet.using(queue=queue).enqueue("python").result(timeout=60)


@jobs.job(queue="python")
def use_key(key: str) -> list[str]:
    job = greet.using(queue="unserved", idempotency_key=key).enqueue("once")
    message = jobs.publish("unserved.topic", {"name": "once"}, idempotency_key=key)
    return [job.id, message.id]


@jobs.job(queue="python")
def announce() -> None:
    jobs.publish("news.python", News("python"))


@jobs.subscribe("news.*", queue="python")
def read_news(news: News) -> None:
    greet.using(queue="receipts").enqueue(f"{news.sender} to python")

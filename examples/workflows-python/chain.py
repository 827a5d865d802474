"""A chain: each job gets the result of the one before it."""

from dataclasses import dataclass

from windlass_queue import Windlass
from windlass_queue.testing import windlass_server

jobs = Windlass()


@dataclass
class Image:
    name: str
    width: int


@jobs.job(queue="images")
def resize(image: Image, width: int) -> Image:
    return Image(image.name, min(image.width, width))


@jobs.job
def upload(image: Image) -> str:
    return f"https://example.org/{image.width}/{image.name}"


@jobs.job(queue="mail")
def notify(url: str) -> str:
    return f"Your photo is at {url}"


with windlass_server() as server:
    run = jobs.chain(resize.job(Image("cat.png", 4000), width=800), upload, notify).start()
    server.run_all()
    print(run.result())
    assert run.result() == "Your photo is at https://example.org/800/cat.png"

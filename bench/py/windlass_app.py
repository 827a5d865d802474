"""The Windlass application, for the producer and for its worker."""

import pydantic
from windlass_queue import Windlass

jobs = Windlass()


@jobs.job()
def noop(payload: str) -> None:
    pass


class Order(pydantic.BaseModel):
    id: int
    customer: str
    note: str


@jobs.job()
def noop_of_model(order: Order) -> None:
    pass

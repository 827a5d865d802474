"""The jobs of `bench/budgets`, which call its mock provider."""

import os
import urllib.request

from windlass_queue import Windlass, current_job, with_cost

jobs = Windlass()
llm = jobs.budget("llm")


def ask(tokens: int) -> None:
    urllib.request.urlopen(f"{os.environ['PROVIDER']}/{current_job().group}/{tokens}", timeout=30).close()
    current_job().used(tokens=tokens)


@jobs.job(kind="call")
def call(estimate: int, tokens: int) -> None:
    current_job().step("ask", with_cost(ask, llm, requests=1, tokens=estimate), tokens)

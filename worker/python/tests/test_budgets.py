"""Budgets. The conformance scenarios have the rules that all libraries share."""

import functools
import math

import pytest
from support import DEADLINE, running_worker

from windlass_queue import Cost, Windlass, current_job, with_cost, with_timeout


def test_fake_records_costs_with_their_corrections(windlass_fake):
    app = Windlass()
    llm = app.budget("llm", {"tokens": "1/min"})

    def ask(parts):
        current_job().used(requests=None)
        for tokens in parts:
            current_job().step(f"part {tokens}", lambda tokens=tokens: current_job().used(tokens=tokens))

    @app.job
    def work():
        paid = with_cost(ask, llm, requests=1, tokens=4000)
        current_job().step("first", with_timeout(functools.partial(paid, [2, 0.5]), "1m"))
        current_job().step("second", paid, [])

    work.enqueue()
    windlass_fake.run_all(app)
    assert windlass_fake.costs == [Cost("llm", {"requests": 1, "tokens": it}) for it in (2.5, 4000)]


def test_function_with_a_cost_is_never_called_for_free(windlass_fake):
    app, calls = Windlass(), []
    paid = with_cost(lambda: calls.append(1), app.budget("llm"), tokens=1)
    handle = app.job(kind="work")(lambda: current_job().step("ask", lambda: paid())).enqueue()
    windlass_fake.run_all(app, raise_errors=False)
    assert "nothing was drawn" in handle.status().reason and not calls


def test_test_server_enforces_a_budget_with_its_clock(windlass_server):
    app = Windlass()
    paid = with_cost(lambda: 1, app.budget("llm", per_group={"calls": "1/min"}), calls=1)
    work = app.job(kind="work")(lambda: current_job().step("ask", paid))
    app.apply()
    handles = [work.using(group=group).enqueue() for group in "aab"]
    windlass_server.run_all(app)
    assert sorted(handle.status().state for handle in handles) == ["scheduled", "succeeded", "succeeded"]
    windlass_server.advance("1m")
    windlass_server.run_all(app)
    assert [handle.result(DEADLINE) for handle in handles] == [1, 1, 1]


def test_worker_declares_rates_and_only_apply_replaces_those_of_an_operator(jobs, server):
    jobs.budget("llm", {"requests": ["2/s", "9/d"], "tokens": "0.5/min"})
    work = jobs.job(kind="work")(lambda: None)
    server.request("PUT", "/budgets/llm", {"rates": [{"unit": "tokens", "amount": 7, "per_ms": 1000}]})

    def amounts():
        return [rate["amount"] for rate in server.request("GET", "/budgets/llm")["rates"]]

    with running_worker(jobs):
        work.enqueue().result(DEADLINE)
    assert amounts() == [2, 9, 7]
    jobs.apply()
    assert amounts() == [2, 9, 0.5]


@pytest.mark.parametrize("amount", [-1, math.nan, math.inf, 1e13, True, "4", None])
def test_invalid_amount_is_refused(amount):
    with pytest.raises((TypeError, ValueError), match="tokens must be a number"):
        with_cost(print, Windlass().budget("llm"), tokens=amount)


@pytest.mark.parametrize("rate", ["-1/min", "200,000/min", "5", 5])
def test_invalid_rate_is_refused(rate):
    with pytest.raises((TypeError, ValueError), match="tokens"):
        Windlass().budget("llm", {"tokens": rate})

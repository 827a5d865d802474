"""Which steps and waits belong to a turn of a loop after a deployment or a repair."""

import asyncio
import types

import pytest

from windlass_queue import Dead, Windlass, current_job


@pytest.fixture
def app():
    return Windlass()


def run_days(runner, app, days):
    for _ in range(days):
        runner.run_all(app)
        runner.advance("1d")


@pytest.mark.parametrize("change", ["reset", "rename"])
def test_new_loop_inherits_nothing_from_the_interrupted_turn(runner, app, change):
    code, written = types.SimpleNamespace(loop="pages"), []

    def turn(page):
        rows = current_job().step("fetch", lambda: page)
        current_job().sleep("pause", "1d")
        written.append(rows)
        return page + 1 if page < 2 else None

    handle = app.job(kind="copy")(lambda: current_job().loop(code.loop, turn, 0)).enqueue()
    run_days(runner, app, 2)
    if change == "reset":
        handle.reset_step("pages")
    else:
        code.loop = "parts"
    run_days(runner, app, 4)
    assert (handle.result(), written) == (2, [0, 0, 1, 2])


def test_first_turn_runs_a_step_that_was_removed_before_the_loop(runner, app):
    code, charged = types.SimpleNamespace(has_fee=True), []

    @app.job
    def bill():
        if code.has_fee:
            current_job().step("charge", charged.append, "fee")
        current_job().sleep("trial", "1d")
        current_job().loop("months", lambda month: current_job().step("charge", charged.append, month), 0)

    bill.enqueue()
    run_days(runner, app, 1)
    code.has_fee = False
    run_days(runner, app, 1)
    assert charged == ["fee", 0]


def test_first_turn_keeps_its_state(runner, app):
    today = iter(range(9))
    loop = app.job(kind="bill")(
        lambda: current_job().loop("months", lambda _: current_job().sleep("s", 1), next(today))
    )
    handle = loop.enqueue()
    run_days(runner, app, 2)
    assert handle.result() == 0


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(("method", "arguments"), [("sleep", []), ("wait_for_first", [["stop"]])])
def test_wait_that_is_skipped_once_it_is_due_begins_again_in_the_next_turn(runner, app, is_async, method, arguments):
    reached, billed = set(), []
    options = {"duration" if method == "sleep" else "timeout": "1d"}

    def turn(month):
        if month not in reached:
            reached.add(month)
            if is_async:
                asyncio.run(getattr(current_job(), "a" + method)("due", *arguments, **options))
            else:
                getattr(current_job(), method)("due", *arguments, **options)
        billed.append(month)
        return month + 1 if month < 2 else None

    handle = app.job(kind="bill")(lambda: current_job().loop("months", turn, 0)).enqueue()
    for day in range(4):
        run_days(runner, app, 1)
        assert billed == list(range(day))
    assert handle.result() == 2


def test_open_wait_for_a_signal_is_not_deleted(runner, app):
    code = types.SimpleNamespace(loop="months")
    wait = app.job(kind="bill")(lambda: current_job().loop(code.loop, lambda _: current_job().wait_for("paid"), 0))
    handle = wait.enqueue()
    run_days(runner, app, 1)
    code.loop = "weeks"
    handle.retry()
    runner.run_all(app, raise_errors=False)
    assert f"windlass job reset {handle.id} --wait paid" in handle.status().reason


@pytest.mark.parametrize("method", ["step", "try_step"])
def test_step_refuses_the_record_of_a_loop(windlass_fake, app, method):
    code = types.SimpleNamespace(has_loop=True)

    @app.job
    def copy():
        if code.has_loop:
            current_job().loop("rows", lambda _: current_job().sleep("pause", "1d"), 0)
        return getattr(current_job(), method)("rows", lambda: 7)

    copy.enqueue()
    run_days(windlass_fake, app, 1)
    code.has_loop = False
    with pytest.raises(Dead, match="as a loop and not as a step"):
        windlass_fake.run_all(app)

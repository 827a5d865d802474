"""A proxy that responds with a JSON page of its own and status 200."""

import pytest
from support import running_worker

from windlass_queue import Windlass, WindlassError


@pytest.fixture
def app(proxy):
    proxy.fault = lambda *_: (200, {"status": "maintenance"})
    return Windlass(proxy.url, name="shop")


@pytest.mark.parametrize("subject", ["limit", "schedule", "subscription"])
def test_page_is_not_a_stored_declaration(app, subject):
    report = app.job(kind="report")(lambda: None)
    if subject == "limit":
        app.limit("default", at_once=1)
    elif subject == "schedule":
        app.schedule("hourly", report.job(), every="1h")
    else:
        app.subscribe("orders.*", queue="audit")(lambda message: None)
    with pytest.raises(WindlassError, match="cannot store"):
        app.apply()
    with pytest.raises(WindlassError, match="cannot store"), running_worker(app):
        pass


def test_page_is_not_a_change_of_a_stream(app):
    stream = app.stream("events")
    for change in (stream.subscribe, stream.delete_consumer):
        with pytest.raises(WindlassError, match="lacks count"):
            change("audit")


def test_page_is_not_a_change_of_a_job(proxy):
    handle = Windlass(proxy.url).job(kind="report")(lambda: None).enqueue()
    proxy.fault = lambda *_: (200, {"status": "maintenance"})
    for change in (handle.cancel, handle.terminate, handle.retry):
        with pytest.raises(WindlassError, match="lacks state"):
            change()

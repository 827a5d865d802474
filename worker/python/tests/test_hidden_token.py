"""Dumps of the package's objects do not show the access token."""

import copy
import pickle

from windlass_queue import Windlass

TOKEN = "a-secret-admin-token-0123456789abcdef"


def dump(value, seen):
    """Follows attributes and collections, as a structured logger does."""
    if id(value) in seen:
        return ""
    seen[id(value)] = value
    if isinstance(value, dict):
        parts = value.values()
    elif isinstance(value, (list, tuple)):
        parts = value
    else:
        parts = getattr(value, "__dict__", {}).values() if type(value).__module__.startswith("windlass") else ()
    return repr(value) + "".join(dump(part, seen) for part in list(parts))


def test_dumps_do_not_show_the_token(start_server):
    jobs = Windlass(start_server(env={"WINDLASS_ADMIN_TOKEN": TOKEN}).url, token=TOKEN, timeout=60)
    note = jobs.job(kind="note")(lambda: None)
    flow = jobs.chain(note)
    objects = [jobs, jobs.server, note, note.job(), note.enqueue(), flow, flow.start(), jobs.stream("s"), jobs.worker()]
    assert TOKEN not in dump(objects, {})


def test_copies_of_a_client_keep_its_token():
    jobs = Windlass(token=TOKEN)
    for copied in (pickle.loads(pickle.dumps(jobs)), copy.deepcopy(jobs)):
        assert copied.server.settings.token == TOKEN

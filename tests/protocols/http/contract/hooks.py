"""Schemathesis hooks that supply existing ids, leases and names, which the OpenAPI document cannot provide.

Every second request about a job, lease, worker or schedule refers to an existing one. Long polls are limited to 50 ms.
"""

import schemathesis

SHORT_MS = 50
known = {"jobs": [], "leases": [], "workers": [], "schedules": []}
turns = {}


def remember(kind, thing):
    known[kind] = (known[kind] + [thing])[-50:]


def turn(label):
    turns[label] = turns.get(label, 0) + 1
    return turns[label] % 2 == 1


def shorten(carrier, name):
    value = carrier.get(name)
    try:
        # Without a value, the server would use its long default wait.
        long = value is None or float(value) > SHORT_MS
    except (TypeError, ValueError):
        return  # The server refuses a non-numeric value immediately.
    if long:
        carrier[name] = SHORT_MS


def use_existing(case):
    """Replaces generated ids, leases and names with existing ones."""
    path = case.path_parameters or {}
    label = case.operation.label
    if isinstance(case.body, dict) and "lease" in case.body and known["leases"]:
        # The first report usually ends a lease, so using it twice also tests a stale lease.
        job = known["leases"].pop(0) if turn(label + " lease") else known["leases"][0]
        path["id"], case.body["lease"] = job["id"], job["lease"]
    elif isinstance(case.body, dict) and "leases" in case.body and known["leases"]:
        case.body["leases"] = [{"id": job["id"], "lease": job["lease"]} for job in known["leases"][:1]]
    elif isinstance(case.body, dict) and isinstance(case.body.get("reports"), list) and known["leases"]:
        job = known["leases"].pop(0)
        case.body["reports"].append({"id": job["id"], "lease": job["lease"], "release": {}})
    elif "id" in path and known["jobs"]:
        path["id"] = known["jobs"][turns[label] % len(known["jobs"])]
    if isinstance(case.body, dict) and label in ("POST /api/v1/jobs", "POST /api/v1/fetch"):
        # Send all jobs and fetches to the default queue, or no fetch would ever get a lease.
        case.body.pop("queue", None)
        case.body.pop("weights", None)
        case.body.pop("queues", None)
        case.body.pop("delay_ms", None)
        case.body.pop("run_at", None)
    if isinstance(case.body, dict) and "/schedules" in label and "kind" in case.body:
        # The document cannot require exactly one of `cron` and `every_ms`, so generated bodies usually have both or neither.
        case.body.pop("cron", None)
        case.body.update({"name": path.get("name", "nightly"), "every_ms": 3_600_000, "zone": "UTC"})
    if "worker" in path and known["workers"]:
        path["worker"] = known["workers"].pop()
    if "name" in path and known["schedules"] and "kind" not in (case.body if isinstance(case.body, dict) else {}):
        path["name"] = known["schedules"][-1]


@schemathesis.hook
def before_call(context, case, kwargs):
    label = case.operation.label
    if turn(label):
        use_existing(case)
    if label.endswith("/fetch"):
        if not isinstance(case.body, (dict, list, str, int, float)):
            case.body = {}
        if isinstance(case.body, dict):
            shorten(case.body, "wait_ms")
    if label == "POST /api/v1/jobs/wait":
        if isinstance(case.body, dict):
            shorten(case.body, "timeout_ms")
    elif label.endswith("/wait"):
        case.query = dict(case.query or {})
        shorten(case.query, "timeout_ms")


@schemathesis.hook
def after_call(context, case, response):
    if response.status_code not in (200, 201):
        return
    label = case.operation.label
    if "/api/v1/" not in label or label == "GET /api/v1/backup":
        return
    said = response.json()
    if label == "POST /api/v1/jobs":
        remember("jobs", said["id"])
    elif label.endswith("/fetch"):
        remember("workers", said["worker"])
        for job in said["jobs"]:
            remember("leases", job)
    elif label in ("POST /api/v1/schedules", "PUT /api/v1/schedules/{name}"):
        remember("schedules", said["name"])

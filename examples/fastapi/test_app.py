import uuid

import pytest
from app import app, build_report
from fastapi.testclient import TestClient

JANUARY = {"customer": "acme", "first_day": "2030-01-01", "last_day": "2030-01-31"}


@pytest.fixture
def client():
    with TestClient(app) as client:
        yield client


def test_request_enqueues_a_job_for_its_customer(client, windlass_fake):
    assert client.post("/reports", json=JANUARY).status_code == 202
    assert windlass_fake.enqueued(build_report) == [{"request": JANUARY}]
    assert windlass_fake.jobs[0].group == "acme"


def test_report_appears_when_its_job_has_run(client, windlass_fake):
    id = client.post("/reports", json=JANUARY).json()["id"]
    assert client.get(f"/reports/{id}").json() == {"id": id, "state": "ready", "report": None}

    windlass_fake.run_all()
    assert client.get(f"/reports/{id}").json()["report"] == {"customer": "acme", "days": 31}


def test_repeated_request_builds_one_report(client, windlass_server):
    ids = {client.post("/reports", json=JANUARY, headers={"Idempotency-Key": "january"}).json()["id"] for _ in range(2)}
    assert len(ids) == 1
    assert windlass_server.run_all() == 1


def test_unknown_report_is_not_found(client, windlass_server):
    assert client.get(f"/reports/{uuid.uuid4()}").status_code == 404

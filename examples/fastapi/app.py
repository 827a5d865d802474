"""An API that builds reports in the background, and lets its clients poll for them."""

import asyncio
from datetime import date
from typing import Annotated
from uuid import UUID

from fastapi import FastAPI, Header, HTTPException
from pydantic import BaseModel
from windlass_queue import ResultGone, Windlass, WindlassError, current_job

app = FastAPI()
jobs = Windlass()


class ReportRequest(BaseModel):
    customer: str
    first_day: date
    last_day: date


class Report(BaseModel):
    customer: str
    days: int


class ReportStatus(BaseModel):
    id: UUID
    state: str
    report: Report | None = None


@jobs.job(queue="reports", max_attempts=5, timeout="10m", retention="1d")
async def build_report(request: ReportRequest) -> Report:
    current_job().progress(50, "reading the orders")
    await asyncio.sleep(0.1)  # The slow work would be here.
    return Report(customer=request.customer, days=(request.last_day - request.first_day).days + 1)


@app.post("/reports", status_code=202)
async def create_report(
    request: ReportRequest, idempotency_key: Annotated[str | None, Header(min_length=1)] = None
) -> dict[str, str]:
    # The group shares the workers fairly between customers. A client can repeat a request with the same key.
    key = idempotency_key and f"{request.customer}/{idempotency_key}"
    handle = await build_report.using(group=request.customer, idempotency_key=key).aenqueue(request)
    return {"id": handle.id}


@app.get("/reports/{id}")
async def get_report(id: UUID) -> ReportStatus:
    handle = build_report.handle(id)
    try:
        state = (await handle.astatus()).state
        return ReportStatus(id=id, state=state, report=await handle.aresult() if state == "succeeded" else None)
    except WindlassError as error:
        if isinstance(error, ResultGone) or error.code in ("not_found", "other_kind"):
            raise HTTPException(404, "there is no such report") from None
        raise

"""Isolated jobs that wait for a long SQL statement."""

import asyncio
import contextlib
from pathlib import Path

import asyncpg
import psycopg
import psycopg2

from windlass_queue import Windlass

SLEEP = "SELECT pg_sleep(600)"

jobs = Windlass()


@jobs.job(isolate=True, max_attempts=1)
def query(driver: str, url: str, cleaned_up: Path) -> None:
    try:
        with contextlib.closing({"psycopg": psycopg, "psycopg2": psycopg2}[driver].connect(url)) as connection:
            connection.cursor().execute(SLEEP)
    finally:
        cleaned_up.touch()


@jobs.job(isolate=True, max_attempts=1)
async def aquery(driver: str, url: str, cleaned_up: Path) -> None:
    try:
        if driver == "asyncpg":
            await (await asyncpg.connect(url)).execute(SLEEP)
        elif driver == "psycopg":
            await (await psycopg.AsyncConnection.connect(url)).execute(SLEEP)
        else:
            thread = asyncio.get_running_loop().run_in_executor(None, psycopg.connect(url).execute, SLEEP)
            try:
                await asyncio.shield(thread)
            finally:
                if driver == "awaited thread":
                    await thread
    finally:
        cleaned_up.touch()

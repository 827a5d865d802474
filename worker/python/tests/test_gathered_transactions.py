"""No row outlives the rollback that follows a failed `asyncio.gather`."""

import asyncio

import pytest
from test_transactions import ASYNC_DRIVERS, database  # noqa: F401

from windlass_queue import Windlass

FAILING = {
    "argument": lambda note, tx: note.using(tx=tx).aenqueue(None),
    "message": lambda note, tx: note.app.apublish("notes", float("nan"), tx=tx),
    "one of many": lambda note, tx: note.app.aenqueue_many((note.job(it) for it in ("a", None)), tx=tx),
}


# A session that is scoped by task gives each call of `gather` another transaction.
@pytest.mark.parametrize("driver", [name for name in ASYNC_DRIVERS if "scoped" not in name])
@pytest.mark.parametrize("failing", FAILING)
def test_no_row_is_inserted_after_the_rollback(driver, failing, database, server):  # noqa: F811
    jobs = Windlass(server.url)

    @jobs.job
    def note(text: str): ...

    async def main():
        async with ASYNC_DRIVERS[driver](database) as (tx, execute):
            await execute("BEGIN")
            calls = [
                FAILING[failing](note, tx),
                jobs.aenqueue_many([note.using(queue=queue).job("") for queue in "abc"], tx=tx),
                *(note.using(tx=tx).aenqueue(text) for text in "abc"),
            ]
            tasks = [asyncio.ensure_future(call) for call in calls]
            with pytest.raises(Exception, match=r"invalid|another operation"):
                await asyncio.gather(*tasks)
            await (tx.rollback() if hasattr(tx, "rollback") else execute("ROLLBACK"))
            await asyncio.wait(tasks)
            await execute("COMMIT")
            await execute("DO $$ BEGIN ASSERT NOT EXISTS (SELECT FROM windlass_outbox), 'a row is left'; END $$")

    asyncio.run(main())

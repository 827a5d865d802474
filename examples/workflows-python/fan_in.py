"""A fan-in: a batch counts the words of each page, and one job merges all the counts."""

import asyncio
from collections import Counter

from windlass_queue import Windlass
from windlass_queue.testing import windlass_server

jobs = Windlass()


@jobs.job
def count_words(page: str) -> dict[str, int]:
    return Counter(page.split())


@jobs.job
def commonest(counts: list[dict[str, int]]) -> tuple[str, int]:
    return sum(map(Counter, counts), Counter[str]()).most_common(1)[0]


async def main() -> None:
    flow = jobs.workflow("word-count")
    pages = flow.batch("pages", results=True)
    winner = flow.add(commonest, counts=pages)
    async with jobs.worker():
        run = await flow.astart()
        await run.afill(pages, (count_words.job(f"the page {n} of the book") for n in range(100)))
        result = await run.aresult(winner, timeout=60)
    print(result)
    assert result == ("the", 200)


with windlass_server():
    asyncio.run(main())

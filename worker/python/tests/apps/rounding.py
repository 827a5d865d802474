"""An application that sets a context variable at import."""

import decimal

from windlass_queue import Windlass

jobs = Windlass()
decimal.getcontext().rounding = decimal.ROUND_HALF_UP


@jobs.job
def swap() -> str:
    context = decimal.getcontext()
    found, context.rounding = context.rounding, decimal.ROUND_DOWN
    return found


@jobs.job
async def async_swap() -> str:
    return swap()

"""Tests the topics, publishers and requests of FastStream."""

import asyncio
import os

from faststream.rabbit import ExchangeType, RabbitBroker, RabbitExchange, RabbitQueue

broker = RabbitBroker(os.environ["BROKER"], logger=None)
shop = RabbitExchange("shop", type=ExchangeType.TOPIC)
invoices = asyncio.Queue()


@broker.subscriber(RabbitQueue("orders", routing_key="order.*"), shop)
@broker.publisher("invoices")
async def bill(number: int) -> int:
    return 2 * number


@broker.subscriber("invoices")
async def collect(amount: int) -> None:
    await invoices.put(amount)


async def main():
    async with broker:
        await broker.start()
        await broker.publish(-1, routing_key="customer.new", exchange=shop, mandatory=False)
        for number in range(50):
            await broker.publish(number, routing_key="order.new", exchange=shop)
        assert sorted([await invoices.get() for _ in range(50)]) == list(range(0, 100, 2))
        reply = await broker.request(21, routing_key="order.quote", exchange=shop)
        assert await reply.decode() == 42


asyncio.run(asyncio.wait_for(main(), 60))

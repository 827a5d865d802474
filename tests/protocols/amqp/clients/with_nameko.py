"""Tests that a Nameko service which calls another gets its replies while its requests fill their prefetch count."""

import os

import eventlet


def main():
    # Nameko must be imported after eventlet has patched the standard library.
    from nameko.rpc import RpcProxy, rpc
    from nameko.runners import run_services
    from nameko.standalone.rpc import ClusterRpcProxy

    class Stock:
        name = "stock"

        @rpc
        def reserve(self, number):
            return number

    class Orders:
        name = "orders"
        stock = RpcProxy("stock")

        @rpc
        def place(self, number):
            return self.stock.reserve(number)

    config = {"AMQP_URI": os.environ["BROKER"]}
    with run_services(config, Stock, Orders, kill_on_exit=True), ClusterRpcProxy(config, timeout=60) as cluster:
        pool = eventlet.GreenPool(30)
        calls = list(pool.imap(cluster.orders.place.call_async, range(60)))
        assert [call.result() for call in calls] == list(range(60))


eventlet.monkey_patch()
main()

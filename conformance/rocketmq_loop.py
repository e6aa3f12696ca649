# SPDX-License-Identifier: Apache-2.0
"""Importing this module avoids a race in RocketMQ's Python client. Every suite that runs the client in a case does so.

The client sends a route query from its I/O thread, and then adds a callback to the query's future. If the broker has
answered by then, the callback runs on the caller's thread. That callback needs an event loop, which Python creates only
for the main thread, so the client drops the answer and reports "failed to fetch topic route".
"""

from rocketmq.v5.client.connection import RpcClient


def query_route(*arguments, query=RpcClient.query_topic_route_async, **options):
    future = query(*arguments, **options)
    add = future.add_done_callback
    future.add_done_callback = lambda callback: RpcClient.get_channel_io_loop().call_soon_threadsafe(add, callback)
    return future


RpcClient.query_topic_route_async = query_route

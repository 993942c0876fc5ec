"""Runs each of TiKV's clients behind proxies that replace its `user-agent`, so that the stores take it for another client."""

import os
import re
from concurrent.futures import ThreadPoolExecutor

import grpc

from main import CLIENTS, PAGE, Writer, ctl

USER_AGENTS = {"generic": "unknown/1", "Go": "grpc-go/1"}


class Proxy(grpc.GenericRpcHandler):
    """Forwards all RPCs, and replaces the addresses in their responses. On the wire, each RPC is a pair of streams."""

    def __init__(self, target, user_agent, addresses, seen):
        self.channel = grpc.insecure_channel(target, [("grpc.primary_user_agent", user_agent)])
        self.addresses = addresses
        self.seen = seen
        self.server = grpc.server(ThreadPoolExecutor(64), [self])
        addresses[target] = f"127.0.0.1:{self.server.add_insecure_port('127.0.0.1:0')}"
        assert len(addresses[target]) == len(target), "a replacement must keep the length of a message"
        self.server.start()

    def service(self, details):
        if details.method.startswith("/tikvpb."):
            self.seen.add(dict(details.invocation_metadata)["user-agent"])

        def forward(requests, context):
            try:
                for response in self.channel.stream_stream(details.method)(requests):
                    for old, new in self.addresses.items():
                        response = response.replace(old.encode(), new.encode())
                    yield response
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        return grpc.stream_stream_rpc_method_handler(forward)


def check(client, mode, dialect, scheduler):
    writer = Writer(client, mode, scheduler)
    try:
        writer.write("az")
        assert writer.acknowledged, f"{client} ({mode}) as {dialect} cannot write"
        assert not writer.count_lost(), f"{client} ({mode}) as {dialect} has lost a write"
        if mode != "raw":
            # The writer has begun. For a store, this looks like a commit after the writer has lost its first lock.
            key = f"contended/{client}/{mode}/{dialect}"
            ctl("txn", "put", key, "other")
            may_overwrite = (client, mode, dialect) == ("Go", "pessimistic", "Go")
            assert writer.write_keys([key]) == may_overwrite, f"{client} ({mode}) as {dialect}"
    finally:
        writer.stop()


ctl("split", "m")
targets = [os.environ["PD_ADDRS"], *(store["address"] for store in ctl("stores"))]
for dialect, user_agent in USER_AGENTS.items():
    addresses = {}
    seen = set()
    proxies = [Proxy(target, user_agent, addresses, seen) for target in targets]
    for client in ["Go", "Java", "Rust", "Python"]:
        seen.clear()
        for mode in CLIENTS[client][1]:
            check(client, mode, dialect, addresses[targets[0]])
        print(f"{client} in the dialect {dialect}: passed; it sends {seen}", flush=True)
        documented = re.search(rf"\| {client} \| `(.+?)`", PAGE.split("## Dialects")[1])[1]
        assert seen and all(it.startswith(documented) for it in seen), documented
    for proxy in proxies:
        proxy.server.stop(0)
        proxy.channel.close()

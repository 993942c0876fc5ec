"""The tables of docs/use/compatibility.md are true."""

import os
import re
import time
import unittest
from pathlib import Path

import grpc

from protos import OURS, ROOT, SCHEDULER, THEIRS, call, only_region

PAGE = (ROOT / "docs/use/compatibility.md").read_text()


def rows(heading):
    section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    lines = [line for line in section.splitlines() if line.startswith("|")][2:]
    assert lines, heading
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines]


def code(text):
    return re.findall("`(.+?)`", text)


def state_of(address, name):
    """A supported RPC may respond to an empty request with any other error."""
    try:
        text = str(call(address, name))
    except grpc.RpcError as error:
        if error.code() == grpc.StatusCode.UNIMPLEMENTED:
            return "rejected" if name in OURS else "absent"
        assert error.code() not in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED), (name, error)
        text = error.details()
    return "rejected" if "not support" in text else "served"


class Document(unittest.TestCase):
    def test_each_call_is_listed_with_its_state(self):
        addresses = {"tikvpb": only_region()[0], "pdpb": SCHEDULER}
        listed = {(f"{code(service)[0]}.{name}", state) for service, state, names in rows("RPCs") for name in code(names)}
        found = {(name, state_of(addresses[name.split(".")[0]], name)) for name in OURS | THEIRS}
        self.assertSetEqual(listed, found)

    def test_each_version_is_the_one_that_is_tested(self):
        pins = {
            "Go": ["examples/go/go.mod", "tests/clients/tikv/go/go.mod"],
            "Rust": ["tests/clients/tikv/faults/rust/Cargo.toml", "tests/clients/tikv/crate/Cargo.toml"],
            "Python": ["tests/clients/tikv/protocol/requirements.txt"],
            "Java": ["examples/java/pom.xml"],
        }
        for language, client, version, *_ in rows("Clients"):
            pattern = re.escape(code(client)[0]) + r"\D*" + re.escape(code(version)[0]) + r"\b"
            for path in pins.pop(language):
                self.assertRegex((ROOT / path).read_text(), pattern)
        self.assertEqual(pins, {})

    def test_each_rejection_has_its_name_and_writes_nothing(self):
        store, context = only_region()
        key = b"rejected"
        put = {"key": key, "value": b"1"}
        prewrite = {"mutations": [put], "primary_lock": key, "start_version": 1}
        requests = {
            "API V2": ("RawPut", {"api_version": "V2"}, put),
            "stale read": ("KvGet", {"stale_read": True}, {"key": key}),
            "follower read": ("KvGet", {"replica_read": True}, {"key": key}),
            "isolation level": ("KvGet", {"isolation_level": "RCCheckTS"}, {"key": key}),
            "pipelined": ("KvFlush", {}, {}),
            "shared locks": ("KvPrewrite", {}, prewrite | {"mutations": [put | {"op": 7}]}),
            "UnsafeDestroyRange": ("UnsafeDestroyRange", {}, {}),
            "coprocessor": ("Coprocessor", {}, {}),
        }
        for feature, _ in rows("What is rejected"):
            name = next(name for name in requests if name in feature)
            method, options, fields = requests.pop(name)
            with self.subTest(name):
                response = call(store, f"tikvpb.Tikv.{method}", context=context | options, **fields)
                self.assertIn(name.lower(), str(response).lower())
        self.assertEqual(requests, {})
        deadline = time.monotonic() + 30
        while not any("TiDB" in log.read_text() for log in Path(os.environ["CLUSTER"], "logs").glob("*.log")):
            self.assertLess(time.monotonic(), deadline, "no log says that TiDB is not supported")
            time.sleep(0.05)
        self.assertTrue(call(store, "tikvpb.Tikv.RawGet", context=context, key=key).not_found)
        self.assertEqual(str(call(store, "tikvpb.Tikv.KvScanLock", context=context, max_version=2)), "")

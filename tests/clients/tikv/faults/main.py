"""Runs each client under faults, reads every acknowledged write, and compares the result with docs/use/compatibility.md.

A writer is a process with one client in one mode. It begins a transaction and prints `ready`. Then it reads a line of keys, writes
each key with itself as the value, and prints `ok` or `failed`. Each fault gets new writers, whose caches know only the first region.
"""

import itertools
import json
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

CACHE = Path(os.environ["CACHE"])
CLUSTER = Path(os.environ["CLUSTER"])
PAGE = (Path(__file__).resolve().parents[4] / "docs/use/compatibility.md").read_text()
MODES = ["optimistic", "pessimistic", "async", "raw"]
CLIENTS = {
    "ours, over HTTP": ([sys.executable, "writer.py"], ["http"]),
    "Go": ([CACHE / "go-writer"], MODES),
    "Java": (["java", "Writer"], ["raw"]),
    "Rust": ([CACHE / "target/debug/rust-writer"], MODES),
    "Python": ([sys.executable, "writer.py"], ["optimistic", "pessimistic"]),
}
# Longer than the retries of the Rust client.
OUTAGE_SECONDS = 12
numbers = itertools.count()


class Writer:
    def __init__(self, client, mode, scheduler=os.environ["PD_ADDRS"]):
        self.environment = os.environ | {"PD_ADDRS": scheduler}
        self.client = client
        self.mode = mode
        self.acknowledged = []
        self.failed = []
        self.is_stopped = False
        self.start()

    def start(self):
        command = [*CLIENTS[self.client][0], self.mode]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL, text=True, env=self.environment)
        self.is_ready = self.read("ready")

    def read(self, *words):
        """Skips the log of the client. Returns None if the client has crashed."""
        return next((line.strip() for line in self.process.stdout if line.strip() in words), None)

    def write(self, prefixes):
        if not self.is_ready:
            return self.start()
        number = next(numbers)
        self.write_keys([f"{prefix}{number:08}" for prefix in prefixes])

    def write_keys(self, keys):
        print(*keys, file=self.process.stdin, flush=True)
        is_acknowledged = self.read("ok", "failed") == "ok"
        (self.acknowledged if is_acknowledged else self.failed).append(keys)
        self.is_ready = self.read("ready")
        return is_acknowledged

    def run(self):
        while not self.is_stopped:
            self.write("az")
            time.sleep(0.02)

    def stop(self):
        self.is_stopped = True
        self.process.kill()
        self.process.wait()

    def count_lost(self):
        """Counts the acknowledged writes that lack a key, and the failed transactions that have only some."""
        found = list_keys("raw" if self.mode == "raw" else "keys")
        lost = sum(not found.issuperset(keys) for keys in self.acknowledged)
        torn = sum(0 < len(found.intersection(keys)) < len(keys) for keys in self.failed)
        return lost + (0 if self.mode == "raw" else torn)


def list_keys(kind):
    keys = set()
    query = "start=a"
    while query:
        page = json.load(urlopen(f"{os.environ['GATEWAY']}/v1/{kind}?limit=1000&{query}"))
        keys.update(pair["key"] for pair in page["pairs"] if pair["key"] == pair["value"])
        query = page["next"] and "cursor=" + page["next"]
    return keys


def wait_until(what, holds):
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline, f"waiting until {what}"
        time.sleep(0.01)


def ctl(*arguments):
    command = [Path(os.environ["BIN"], "tinykv-ctl"), "--scheduler", os.environ["PD_ADDRS"], "-o", "json"]
    return json.loads(subprocess.check_output([*command, *map(str, arguments)]))


def prompt(command, response):
    """Types a command into the playground, and waits for a part of its response."""
    output = CLUSTER / "output"
    before = len(output.read_text())
    (CLUSTER / "commands").write_text(command + "\n")
    wait_until(f"`{command}` is done", lambda: response in output.read_text()[before:])


# A fault calls `begin` to start the writers, and `progress` to wait for acknowledged writes of each.


def splits(begin, progress):
    begin()
    for _ in range(10):
        ctl("split", f"z{next(numbers):08}")
        progress()


def scheduler_restart(begin, _progress):
    prompt("kill-scheduler", "killed")
    prompt("restart-schedulers", "serve")
    begin()


def scheduler_outage(begin, _progress):
    prompt("kill-scheduler", "killed")
    begin()
    time.sleep(OUTAGE_SECONDS)
    prompt("restart-schedulers", "serve")


def store_kills(begin, progress):
    for kills in range(3):
        store = ctl("regions")[-1]["leader"]
        prompt(f"kill {store}", "killed")
        if kills == 0:
            begin()
        wait_until("another store leads", lambda: ctl("regions")[-1]["leader"] not in (store, None))
        prompt(f"restart {store}", "again")
        progress()


def run(fault):
    """Returns the writers after a fault."""
    writers = [Writer(client, mode) for client, (_, modes) in CLIENTS.items() for mode in modes]

    def progress():
        for writer, goal in [(writer, len(writer.acknowledged) + 5) for writer in writers]:
            wait_until(f"{writer.client} ({writer.mode}) writes", lambda: len(writer.acknowledged) >= goal)

    with ThreadPoolExecutor(len(writers)) as threads:
        try:
            for writer in writers:
                writer.write("a")
            fault(lambda: threads.map(Writer.run, writers), progress)
            progress()
        finally:
            for writer in writers:
                writer.stop()
    return writers


def main():
    section = PAGE.split("\n## Under faults\n")[1].split("\n## ")[0]
    heading, _, *rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.startswith("|")]
    documented = {row[0]: dict(zip(heading, row)) for row in rows}
    assert documented.keys() == CLIENTS.keys()

    ctl("split", "m")
    losses = set()
    for fault in [splits, scheduler_restart, store_kills, scheduler_outage]:
        name = fault.__name__.replace("_", " ")
        for writer in run(fault):
            lost = writer.count_lost()
            counts = f"{len(writer.acknowledged)} acknowledged, {len(writer.failed)} failed, {lost} lost"
            print(f"{name}: {writer.client} ({writer.mode}): {counts}", flush=True)
            if lost:
                losses.add((writer.client, name))

    surprises = [(client, name) for client, name in losses if documented[client][name] == "none"]
    assert not surprises, f"acknowledged writes are lost: {surprises}"
    # Other losses depend on timing. This one shows that the check can fail, and that the warning is still necessary.
    assert ("Rust", "scheduler outage") in losses


if __name__ == "__main__":
    main()

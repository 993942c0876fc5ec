"""A writer with TiKV's Python client, or over HTTP as in examples/python. main.py describes its input and output."""

import json
import os
import sys
from urllib.request import Request, urlopen

from tikv_client import TransactionClient


def next_keys():
    print("ready", flush=True)
    return sys.stdin.readline().split() or os._exit(0)


def post():
    body = json.dumps({"put": [{"key": key, "value": key} for key in next_keys()]})
    urlopen(Request(os.environ["GATEWAY"] + "/v1/txn", body.encode(), {"Content-Type": "application/json"}))


def commit():
    txn = client.begin(pessimistic=sys.argv[1] == "pessimistic")
    for key in next_keys():
        txn.put(key.encode(), key.encode())
    txn.commit()


client = TransactionClient.connect([os.environ["PD_ADDRS"]])
write = post if sys.argv[1] == "http" else commit
while True:
    try:
        write()
        print("ok", flush=True)
    except Exception:
        print("failed", flush=True)

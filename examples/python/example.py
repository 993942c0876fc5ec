import json
import os
from urllib.request import Request, urlopen

gateway = os.getenv("GATEWAY", "http://127.0.0.1:2382")

txn = {"put": [{"key": "apple", "value": "red"}, {"key": "banana", "value": "yellow"}]}
urlopen(Request(f"{gateway}/v1/txn", json.dumps(txn).encode(), {"Content-Type": "application/json"}))

for pair in json.load(urlopen(f"{gateway}/v1/keys?start=a&end=c"))["pairs"]:
    print(f"{pair['key']}: {pair['value']}")

import os

from tikv_client import TransactionClient

client = TransactionClient.connect([os.getenv("PD_ADDRS", "127.0.0.1:2379")])

txn = client.begin()
txn.put(b"apple", b"red")
txn.put(b"banana", b"yellow")
txn.commit()

snapshot = client.snapshot(client.current_timestamp(), pessimistic=False)
for key, value in snapshot.scan(b"a", end=b"c", limit=10):
    print(f"{key.decode()}: {value.decode()}", flush=True)

os._exit(0)  # This version of the client can crash while Python shuts down.

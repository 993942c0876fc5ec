import os
from urllib.parse import urlparse

import etcd3gw

url = urlparse(os.getenv("ETCD_URL", "http://127.0.0.1:2384"))
client = etcd3gw.client(url.hostname, url.port, api_path="/v3/")

lock = client.lock("report", ttl=10)
if lock.acquire():
    print("holding the lock")
    lock.release()

# Whoever creates the key leads, for as long as it refreshes the lease.
lease = client.lease(ttl=10)
if client.create("leader", "ada", lease=lease):
    lease.refresh()
    print("the leader is", client.get("leader")[0].decode())
lease.revoke()

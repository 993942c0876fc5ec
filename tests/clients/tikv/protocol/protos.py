"""Our descriptors and TiKV's, and requests to the cluster with TiKV's messages."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import grpc
from google.protobuf import descriptor_pb2, descriptor_pool
from google.protobuf.message_factory import GetMessageClass

ROOT = Path(__file__).resolve().parents[4]
CRATE = Path(os.environ["CRATE"])
SCHEDULER = os.environ["PD_ADDRS"]


def methods_of(includes, files):
    """Returns the methods of both services, by names such as `pdpb.PD.Tso`."""
    pool = descriptor_pool.DescriptorPool()
    with tempfile.NamedTemporaryFile() as output:
        command = [sys.executable, "-m", "grpc_tools.protoc", "--include_imports", f"-o{output.name}"]
        result = subprocess.run(command + [f"-I{path}" for path in includes] + files, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        for file in descriptor_pb2.FileDescriptorSet.FromString(output.read()).file:
            pool.Add(file)
    services = map(pool.FindServiceByName, ["tikvpb.Tikv", "pdpb.PD"])
    return {method.full_name: method for service in services for method in service.methods}


OURS = methods_of([ROOT / "proto"], ["tikv/tikvpb.proto", "tikv/pdpb.proto"])
THEIRS = methods_of([CRATE / "proto", CRATE / "proto/include"], ["tikvpb.proto", "pdpb.proto"])


def call(address, name, **fields):
    """Sends one request, and returns the first response."""
    method = THEIRS.get(name) or OURS[name]
    request = GetMessageClass(method.input_type)(**fields).SerializeToString()
    with grpc.insecure_channel(address) as channel:
        send = channel.unary_stream(f"/{method.containing_service.full_name}/{method.name}")
        return GetMessageClass(method.output_type).FromString(next(send(request, timeout=20), b""))


def only_region():
    """Returns the address of the store, and the context of a request to its region."""
    header = {"cluster_id": call(SCHEDULER, "pdpb.PD.GetMembers").header.cluster_id}
    region = call(SCHEDULER, "pdpb.PD.GetRegion", header=header).region
    store = call(SCHEDULER, "pdpb.PD.GetAllStores", header=header).stores[0]
    # Dictionaries fit the messages of both sets of descriptors.
    epoch = {"conf_ver": region.region_epoch.conf_ver, "version": region.region_epoch.version}
    peer = {"id": region.peers[0].id, "store_id": region.peers[0].store_id}
    return store.address, {"region_id": region.id, "region_epoch": epoch, "peer": peer}

"""Follows docs/operate/containers.md, and then stops, kills and replaces the containers."""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from machines import Typist, run
from pages import Failure, Page, replace

START = time.monotonic()
ROOT = Path.cwd()
PAGE = Page("docs/operate/containers.md")
IMAGE = sys.argv[1]
TAG = PAGE.section("One container").blocks[0].split()[-1]


class Shell:
    """Runs each command in a shell of its own."""

    def type(self, command):
        print(f"{time.monotonic() - START:4.0f} s  {command.splitlines()[0]}", flush=True)
        return run("bash", "-ec", command, stdin=subprocess.DEVNULL)

    def ask(self, command):
        return run("bash", "-c", f"{command}\ntrue", stdin=subprocess.DEVNULL)


host = Typist()
host.shell = Shell()


def prepare():
    os.chdir(Path.home())
    for name in ("compose.yml", "kubernetes.yml"):
        shutil.copy(ROOT / "packaging" / name, name)
    for directory in ("/run", "/var/lib", "/var/log", "/dev/shm"):
        own = Path(directory).name
        os.mkdir(own)
        run("mount", "--bind", own, directory)
    run("mount", "--make-rshared", "/")
    run("ip", "link", "set", "lo", "up")
    plugins = Path(".docker/cli-plugins")
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(shutil.which("docker-compose"))
    # The engine would otherwise read and write /etc/docker.
    Path("dockerd.json").write_text(json.dumps({"deprecated-key-path": os.path.abspath("key.json")}), encoding="utf-8")
    host.run("dockerd --config-file dockerd.json >dockerd.log 2>&1 &")
    host.until("docker version", "Server")
    print(host.run("docker version --format 'Docker {{.Server.Version}}'; docker compose version"))
    [load] = PAGE.section("Containers").blocks
    host.run(replace(load, {load.split()[2]: IMAGE}))


def single():
    step = PAGE.section("One container")
    start, use = step.blocks
    host.run(start)
    host.until("curl --silent http://127.0.0.1:2382", "TinyKV")
    host.run(use)
    host.until("curl --silent --header 'Host: example.org' http://127.0.0.1:2382/v1/keys/apple", "wrong-host")
    host.until(f"docker run --rm --network host {TAG}", "port 2379 is in use")
    for end, status in ((step.code("docker stop"), "0"), ("docker kill tinykv", "137")):
        host.run(end)
        host.run(f"[ $(docker wait tinykv) = {status} ]; docker rm tinykv")
        host.run(start)
        host.until("$ tinykv-ctl get apple\nvalue red\n$ etcdctl --endpoints 127.0.0.1:2384 get pear\ngreen")
    host.run("docker rm --force tinykv")

    for wrong in ("--volume tinykv:/var/lib/tinykv:ro", "--volume tinykv:/var/lib/tinykv --user 5"):
        for command in ("", "tinykv-server -path=/var/lib/tinykv/store", "tinyscheduler-server -data-dir=/var/lib/tinykv/scheduler"):
            host.until(f"docker run --rm {wrong} {TAG} {command}", "cannot write to /var/lib/tinykv")

    # With the smallest limit that the page allows, the stores survive more data than they have memory.
    host.until(f"docker run --rm --memory 256m {TAG}", "needs 1536MiB of memory")
    host.run(replace(start, {"--detach": f"--detach {step.code('--memory')}"}))
    host.until("$ tinykv-ctl get apple\nvalue red")
    host.run("head --bytes 1M /dev/urandom >large")
    host.run("seq 1600 | xargs --max-procs 8 -I {} curl --silent --show-error --fail --retry 5 --upload-file large http://127.0.0.1:2382/v1/keys/large{}")
    # The gateway has its share too, and rejects most of a flood.
    host.run("head --bytes 5M /dev/urandom >larger")
    host.run("curl --no-progress-meter --parallel --parallel-max 300 --parallel-immediate --upload-file larger 'http://127.0.0.1:2382/v1/keys/larger[1-3000]' >flood")
    # Overwrites and reads of the largest values take the most memory in the stores.
    for _ in range(2):
        host.run("seq 60 | xargs --max-procs 4 -I {} curl --silent --show-error --fail --retry 5 --upload-file larger http://127.0.0.1:2382/v1/keys/larger{}")
        host.run("seq 0 199 | xargs --max-procs 200 -I {} sh -c 'curl --silent --output /dev/null http://127.0.0.1:2382/v1/keys/larger$(({} % 60 + 1))'")
    host.run("$ docker inspect --format '{{.State.OOMKilled}}' tinykv\nfalse")
    host.until("$ tinykv-ctl status\nstatus healthy")
    host.run("docker rm --force tinykv")

    host.run("docker network create shop")
    host.run(replace(start, {"--detach": "--detach --network shop"}) + " " + step.code("tinykv-playground"))
    beside = f"$ docker run --rm --network shop {TAG}"
    host.until(f"{beside} tinykv-ctl --scheduler tinykv:2379 get apple\nvalue red")
    host.until(f"{beside} curl --silent http://tinykv:2382/v1/keys/apple\nred")
    host.until("$ curl --silent http://127.0.0.1:2382/v1/keys/apple\nred\n$ etcdctl --endpoints 127.0.0.1:2384 get pear\ngreen")
    Path("hosts").write_text(f"127.0.0.1 localhost\n{step.code('127.0.0.1 tinykv')}\n", encoding="utf-8")
    run("mount", "--bind", "hosts", "/etc/hosts")
    host.until("$ tinykv-ctl get apple\nvalue red")
    host.run("docker rm --force tinykv")


def compose():
    step = PAGE.section("Compose")
    start, use = step.blocks
    host.run("docker compose config --quiet")
    host.run(start)
    host.until(use)
    host.until("docker ps --quiet --filter health=healthy | wc --lines", "8")
    host.until("etcdctl --endpoints 127.0.0.1:2384 member list", "http://gateway2:2384")
    host.until("docker compose logs store1", "memory: 1GiB")

    read = "$ curl --silent --max-time 20 http://127.0.0.1:12383/v1/keys/apple\nred"
    lost = "scheduler1 store2 gateway1"
    host.run(f"docker compose kill {lost}; docker compose rm --force {lost}")
    host.until(read)
    host.until("docker compose exec store1 tinykv-ctl status", "gateway1:2383 sends no heartbeats")
    host.run(start)
    host.until(use)

    host.run(step.code("docker compose down"))
    # At first, none of the names that these two need exists.
    host.run(f"{start} store3 gateway2")
    host.until("docker compose logs gateway2", "trying again")
    host.run(start)
    host.until(read)
    host.until(use)
    host.run(step.code("docker compose down"))


def kubernetes():
    start, use = PAGE.section("Kubernetes").blocks
    host.run(f"docker create --name pause --entrypoint sleep {TAG} infinity")
    host.run("""docker commit --change 'ENTRYPOINT ["sleep"]' --change 'CMD ["infinity"]' pause localhost/pause""")
    host.run("docker save --output pause.tar localhost/pause")
    # Docker forbids the forwarding of packets that are not its own.
    host.run("iptables --policy FORWARD ACCEPT")
    host.run(f"mkdir node; cd node; '{ROOT}/tests/acceptance/guides/containers/node' '{IMAGE}' ../pause.tar")
    ready = "kubectl wait --for=condition=Ready --timeout=5m pods --all"
    admin = "$ kubectl exec deploy/admin --"
    read = f"{admin} curl --silent --max-time 20 --cacert /tls/ca.pem --cert /tls/certificate.pem --key /tls/key.pem https://gateway.tinykv.svc:2383/v1/keys/apple\nred"
    host.run(start)
    host.until(use)
    host.run(ready)
    host.until(read)
    host.run(f"{admin} tinykv-ctl --scheduler scheduler.tinykv.svc:2379 get apple\nvalue red")
    host.until("kubectl logs store-0", "memory: 2GiB")
    expect_no_crash()

    # The budget permits the eviction of one store, and not of a second one.
    evict = "kubectl drain node --timeout=2s --pod-selector=statefulset.kubernetes.io/pod-name=store-"
    host.until(f"{evict}0", "drained")
    host.until(f"{evict}1", "disruption budget")
    host.run("kubectl uncordon node")
    host.until(use)

    # This renews the certificates.
    host.run(start)
    for kind in ("scheduler", "store", "gateway"):
        host.run(f"kubectl rollout restart statefulset/{kind}; kubectl rollout status --timeout=5m statefulset/{kind}")
        host.until(read)
    expect_no_crash()

    addresses = "kubectl get pods --output=jsonpath='{.items[*].status.podIP}'"
    before = host.run(addresses)
    host.run("kubectl delete pods --selector='app!=admin' --grace-period=1")
    host.until(read)
    host.until(use)
    host.run(ready)
    if host.run(addresses) == before:
        raise Failure("the pods have kept their addresses")
    expect_no_crash()
    host.run("kubectl delete namespace tinykv")


def expect_no_crash():
    counts = host.run("kubectl get pods --output=jsonpath='{.items[*].status.containerStatuses[*].restartCount}'")
    if set(counts.split()) != {"0"}:
        raise Failure(f"containers were restarted: {counts}")


def main():
    parts = {part.__name__: part for part in (single, compose, kubernetes)}
    try:
        prepare()
        for name in sys.argv[2:] or parts:
            parts[name]()
    except Failure as failure:
        print(host.shell.ask("for id in $(docker ps --all --quiet); do docker logs --tail 10 $id; done; tail -n 5 dockerd.log"))
        if os.path.exists("node"):
            print(host.shell.ask("tail -n 3 node/*.log; kubectl get pods --output=wide"))
            print(host.shell.ask("for previous in true false; do kubectl logs --prefix --ignore-errors --previous=$previous --selector=app; done"))
        print(failure)
        sys.exit(1)


main()

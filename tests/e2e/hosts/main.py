"""Follows docs/operations: a cluster on three machines loses its data, its machines, and gets new ones."""

import re
import shutil
import sys
import time
from pathlib import Path

from machines import Network, Terminal
from pages import Failure, Page, commands, replace

START = time.monotonic()

ADMINISTRATION = Page("docs/administration.md")
BACKUP = Page("docs/backup.md")
THREE = Page("docs/operations/three-machines.md")
DRILL = Page("docs/operations/drill.md")
CHANGE = Page("docs/operations/change-machines.md")
RECOVER = Page("docs/operations/recover.md")

SERVERS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
STATUS = "$ tinykv-ctl status\nstatus   healthy"
# The row of an empty cluster's only region. Numbers may differ.
THREE_REPLICAS = '2 "" "" 1 1,4,6 1 3'


def read(page, heading, server=None):
    place = f", on {server.address}" if server else ""
    print(f"{time.monotonic() - START:4.0f} s  {page.path}: {heading}{place}", flush=True)
    return page.section(heading)


def first_cluster(network, package):
    """Returns the administrator's own machine."""
    own = network.machine("10.0.0.9")
    shutil.copy(package, own.root / "home/ada")
    [install] = read(ADMINISTRATION, "Install").blocks
    own.run(install)

    certificates, _ = read(THREE, "1. Make certificates").blocks
    own.run(certificates)
    three_machines(network, own)
    [write] = read(THREE, "8. Write something").blocks
    own.run(write)
    return own


def three_machines(network, own):
    """Starts a cluster on three new machines."""
    servers = [network.machine(address) for address in SERVERS]
    _, copy = THREE.section("1. Make certificates").blocks
    own.run(copy)
    for server in servers:
        set_up(server, {"own=10.0.0.1": f"own={server.address}"})
    connect, look = read(THREE, "7. Check the cluster").blocks
    own.run(connect)
    own.until(look)
    until_healthy(own)


def set_up(server, changes):
    """Does the steps 3 to 6 on a server, with these changes of the variables."""
    install(server, changes)
    start_etcd(server)
    start_scheduler(server)
    start_store(server)


def install(server, changes, without=()):
    variables, packages = read(THREE, "3. Install the package", server).blocks
    server.run(replace(variables, changes))
    server.run(replace(packages, dict.fromkeys(without, "")))


def start_etcd(server):
    step = read(THREE, "4. Start etcd", server)
    [start] = step.blocks
    server.run(start)
    state = "activating" if server.address == SERVERS[0] else "active"
    server.until(f"$ {step.code('systemctl is-active')}\n{state}")


def start_scheduler(server):
    step = read(THREE, "5. Start the scheduler", server)
    [start] = step.blocks
    server.run(start)
    # The first server waits for the second one.
    if server.address != SERVERS[0]:
        server.until(step.code("sudo journalctl"), "serving")


def start_store(server):
    step = read(THREE, "6. Start the store", server)
    [start] = step.blocks
    server.run(start)
    if server.address != SERVERS[0]:
        server.until(step.code("sudo journalctl"), "joined the cluster")


def lose_all_data(network, own):
    servers = [network.machines[address] for address in SERVERS]
    step = read(DRILL, "Once: destroy the cluster")
    save, destroy, start, restore = step.blocks
    own.run(save)
    for server in servers:
        server.run(destroy)
    own.until(step.code("tinykv-ctl status"), step.code("cannot connect"))
    for server in servers:
        server.run(start)
    until_healthy(own)
    if "apple" in own.run(step.code("tinykv-ctl txn scan")):
        raise Failure("the new cluster contains the old data")
    own.run(restore)


def daily_backup(network, own):
    """Switches the daily backup on, and restores it into a playground."""
    server = network.machines[SERVERS[0]]
    step = read(BACKUP, "With systemd", server)
    certificate, install = step.blocks
    own.run(certificate)
    server.run(install)
    server.run(step.code("sudo install -d"))
    settings = step.code("/etc/tinykv/tinykv-backup.env")
    server.run(f"sudo sed -i 's/^#TINYKV/TINYKV/; s/127.0.0.1:2379/{SERVERS[0]}:2379/' {settings}")
    server.run(step.code("sudo systemctl start"))
    server.until(step.code("sudo journalctl"), "verified")
    server.run(step.code("sudo systemctl enable"))
    for secret in (settings, "/etc/tinykv/key.pem"):
        server.run(f"sudo test -s {secret}")
        server.run(f"sudo runuser -u $(sudo systemctl show -P User tinykv-backup) -- test ! -r {secret}")

    step = read(DRILL, "Each quarter: restore into a playground", server)
    make, start, restore = step.blocks
    server.run(make)
    playground = Terminal(server, start)
    server.until("tinykv-ctl status", "healthy")
    [backup] = server.run("sudo ls /mnt/backup/tinykv").split()
    server.run(replace(restore, {"monday": backup}))
    server.run(step.code("tinykv-ctl txn scan"))
    playground.close()


def lose_a_machine(network, own):
    step = read(CHANGE, "Replace a lost machine")
    forget, remove_member, add_member = step.blocks
    lost = network.machines[SERVERS[2]]
    store = store_at(own, lost)
    lost.destroy()
    own.until(replace(forget, {"forget 4": f"forget {store}"}))
    first = network.machines[SERVERS[0]]
    first.run(remove_member)
    output = first.until(add_member, "ETCD_INITIAL_CLUSTER=")
    new = network.machine(lost.address)
    _, copy = THREE.section("1. Make certificates").blocks
    own.run(replace(copy, {" ".join(SERVERS): new.address}))
    set_up(new, existing(new, output))
    until_healthy(own)


def existing(server, output):
    """The variables of a server that joins. `members add` has printed the output."""
    variables, _ = THREE.section("3. Install the package").blocks
    [peers] = re.findall("^peers=.*$", variables, re.MULTILINE)
    [members] = re.findall("^ETCD_INITIAL_CLUSTER=(.*)$", output, re.MULTILINE)
    return {"own=10.0.0.1": f"own={server.address}", peers: f"peers={members}", "state=new": "state=existing"}


def move_a_machine(network, own):
    """10.0.0.4 takes the place of 10.0.0.2."""
    first, old = (network.machines[address] for address in SERVERS[:2])
    step = read(CHANGE, "Move to a new machine")
    certificate, add_member, remove_member, tell = step.blocks
    new = add_store(network, own)
    remove_store(own, old)

    own.run(certificate)
    output = first.until(add_member, "ETCD_INITIAL_CLUSTER=")
    new.run(step.code("sudo apt install"))
    variables, _ = THREE.section("3. Install the package").blocks
    new.run(replace(variables, existing(new, output)))
    start_etcd(new)
    start_scheduler(new)
    own.until(step.code("tinykv-ctl members"), f"{new.address} ")

    old.run(step.code("sudo systemctl disable --now tinyscheduler-server"))
    first.run(remove_member)
    old.run(step.code("sudo systemctl disable --now etcd"))
    old.destroy()
    for server in network.machines.values():
        if server != own:
            server.run(tell)
            own.until("tinykv-ctl members", f"{server.address} ")
    own.run(f"TINYKV_SCHEDULER=${{TINYKV_SCHEDULER/{old.address}/{new.address}}}")
    # The guide now restarts all stores. So does the upgrade, which comes next.


def add_store(network, own):
    [copy] = read(CHANGE, "Add a store").blocks
    new = network.machine("10.0.0.4")
    own.run(copy)
    install(new, {"own=10.0.0.1": f"own={new.address}"}, [" etcd-server"])
    start_store(new)
    own.until("tinykv-ctl stores", f"{new.address}:20160 up ")
    return new


def remove_store(own, old):
    remove, stop = read(CHANGE, "Remove a store").blocks
    # The scheduler rejects this until it has received a heartbeat from the new store.
    own.until(replace(remove, {"remove 4": f"remove {store_at(own, old)}"}))
    old.run(stop)


def replace_a_disk(own, server):
    step = read(CHANGE, "Replace the disk of a store", server)
    store = store_at(own, server)
    server.run(step.code("sudo systemctl stop"))
    own.until(replace(step.code("tinykv-ctl store forget"), {"ID": store}), step.code("removed"))
    server.run(step.code("sudo rm"))
    server.run(step.code("sudo systemctl start"))
    # The cluster has one region, and so one replica on each store.
    own.until("tinykv-ctl stores", f"{server.address}:20160 up 1 ")
    until_healthy(own)


def reboot(own, server):
    step = read(CHANGE, "Stop a machine for a while", server)
    store = {" 4": f" {store_at(own, server)}"}
    own.run(replace(step.code("tinykv-ctl store drain"), store))
    server.reboot()
    own.run(replace(step.code("tinykv-ctl store wait"), store))
    own.run(replace(step.code("tinykv-ctl store resume"), store))


def upgrade(network, own):
    step = read(CHANGE, "Upgrade")
    servers = [server for server in network.machines.values() if server != own]
    for server in servers:
        server.run(step.code("sudo apt install"))

    step = read(CHANGE, "Restart all stores")
    for server in servers:
        server.run(step.code("sudo systemctl restart tinyscheduler-server"))
        own.until("tinykv-ctl members", f"{server.address} ")
    look, restart = step.blocks
    servers[0].run(look)
    # Which lines come before the last one depends on timing.
    [(command, shown)] = commands(restart)
    own.run(f"$ {command}\n{shown[-1]}")
    until_healthy(own)


def until_healthy(own):
    own.until(STATUS)
    # The status also counts a new replica that has no data yet.
    for store in re.findall(r"^ *(\d+) ", own.run("tinykv-ctl stores"), re.MULTILINE):
        own.run(f"tinykv-ctl store wait {store}")


def store_at(own, server):
    """The id of the store on this server."""
    [store] = re.findall(rf"^ *(\d+) +{server.address}:20160 ", own.run("tinykv-ctl stores"), re.MULTILINE)
    return store


def lose_most_machines(network, own):
    """Only the first machine is left."""
    step = read(RECOVER, "Most machines are lost")
    copy, start_etcd_alone, look = step.blocks
    left = network.machines[SERVERS[0]]
    lost = [server for server in network.machines.values() if server not in (own, left)]
    stores = [store_at(own, server) for server in lost]
    for server in lost:
        server.destroy()

    left.run(copy)
    left.run(start_etcd_alone)
    left.until(f"$ {step.code('systemctl is-active')}\nactive")
    left.run(step.code("sudo systemctl start tinyscheduler-server"))
    [(recover, shown)] = commands(look)
    left.run(f"$ {recover}\n{shown[0]}")
    left.run(f"{recover} {replace(step.code('--yes --lost'), {'4,5': ','.join(stores)})}")
    for server in lost:
        own.until("tinykv-ctl stores", f"{server.address}:20160 down for ")
    left.run(step.code("sudo systemctl start tinykv-server"))
    for store in stores:
        own.until(f"$ {replace(step.code('tinykv-ctl store forget'), {'ID': store})}\nstate removed")
    own.until(step.code("tinykv-ctl status"), step.code("2 more stores"))
    own.run(read(THREE, "8. Write something").blocks[0])


def lose_all_machines(network, own):
    """The backup of the drill is left."""
    for server in [server for server in network.machines.values() if server != own]:
        server.destroy()
    three_machines(network, own)
    step = read(BACKUP, "When all machines are lost")
    own.until(f"$ {step.code('tinykv-ctl regions')}\n{THREE_REPLICAS}")
    own.run(f"tinykv-ctl {step.code('restore --check')} drill")
    own.run(replace(step.code("tinykv-ctl restore"), {"DIR": "drill"}))
    own.run(step.code("tinykv-ctl check"))
    own.run("$ tinykv-ctl txn get apple\nvalue  red")


def main():
    package, work, cgroup = map(Path, sys.argv[1:])
    network = Network(work, cgroup)
    try:
        own = first_cluster(network, package)
        lose_all_data(network, own)
        daily_backup(network, own)
        lose_a_machine(network, own)
        replace_a_disk(own, network.machines[SERVERS[2]])
        reboot(own, network.machines[SERVERS[2]])
        move_a_machine(network, own)
        upgrade(network, own)
        lose_most_machines(network, own)
        lose_all_machines(network, own)
    except Failure as failure:
        for machine in network.machines.values():
            print(f"\n{machine.name}:\n{machine.logs()}")
        print(f"\n{failure}")
        sys.exit(1)


main()

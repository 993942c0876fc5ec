"""Follows docs/operate: a cluster on three machines loses its data, its machines, and gets new ones."""

import re
import shutil
import sys
import time
from pathlib import Path

from machines import Network, Terminal
from pages import Failure, Page, commands, replace

START = time.monotonic()

BACKUP = Page("docs/operate/backup.md")
THREE = Page("docs/operate/three-machines.md")
DRILL = Page("docs/operate/drill.md")
CHANGE = Page("docs/operate/change-machines.md")
RECOVER = Page("docs/operate/recover.md")

SERVERS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
COMMANDS_MAX = 12
STATUS = "$ tinykv-ctl status\nstatus   healthy\nsummary ... It also survives the loss of any one machine."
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
    servers = [network.machine(address) for address in SERVERS]
    [bundles] = read(THREE, "1. Make the bundles").blocks
    [installation] = THREE.section("2. Install them").blocks
    [write] = THREE.section("3. Write something").blocks
    count = len(bundles.splitlines()) + len(servers) * len(installation.splitlines()) + len(commands(write))
    if count > COMMANDS_MAX:
        raise Failure(f"the page needs {count} commands")
    own.run(bundles)
    # The first machine forms the cluster, so the others have to wait for it.
    for server in reversed(servers):
        install(server)
    own.run(write)
    connect, look = read(THREE, "Check the cluster").blocks
    own.run(connect)
    own.until(look)
    until_healthy(own)
    own.run(read(THREE, "Connect an application").blocks[0])
    install_wrongly(own, servers[0])
    return own


def install(server, without=()):
    [installation] = read(THREE, "2. Install them", server).blocks
    server.run(replace(installation, {SERVERS[0]: server.address, **dict.fromkeys(without, "")}))
    server.until("$ systemctl is-active etcd\ninactive")


def install_wrongly(own, server):
    """A second installation restarts nothing, and the bundles of another machine or cluster are rejected."""
    process = "sudo systemctl show --property=MainPID tinyscheduler-server"
    before = server.run(process)
    server.run(f"sudo tinykv-install {server.address}")
    own.run(f"scp -r bundles/{SERVERS[1]} {server.address}:")
    server.until(f"sudo tinykv-install {SERVERS[1]}", f"this bundle is for {SERVERS[1]}")
    server.run(f"tinykv-ctl setup {server.address}")
    server.until(f"sudo tinykv-install bundles/{server.address}", "a cluster with another CA")
    server.run(f"cp -r {server.address} incomplete; rm incomplete/*gateway*")
    server.until("sudo tinykv-install incomplete", "name the directory that tinykv-ctl setup wrote")
    server.run("sudo runuser -u $(sudo systemctl show -P User tinykv-gateway) -- test ! -r /etc/tinykv/key.pem")
    # Another process takes the port of the gateway.
    server.run(f"sudo systemctl stop tinykv-gateway; sudo /usr/sbin/sshd -o ListenAddress={server.address}:2383 -o PidFile=/run/other")
    server.until(f"sudo tinykv-install {server.address}", "cannot listen on")
    server.run(f"sudo sh -c 'kill $(cat /run/other)'; sudo tinykv-install {server.address}")
    if server.run(process) != before:
        raise Failure("the scheduler was restarted")


def renew_certificates(network, own):
    """All certificates are new afterwards, and an edited setting survives."""
    step = read(Page("docs/operate/security.md"), "Replace certificates")
    settings = "/etc/tinykv/tinykv-server.toml"
    own.run("cp bundles/admin/certificate.pem old.pem")
    own.run(step.code("tinykv-ctl setup --renew"))
    own.run("! cmp -s bundles/admin/certificate.pem old.pem")
    for address in SERVERS:
        server = network.machines[address]
        server.run(f"sudo sed -i '$a # edited' {settings}; cp /etc/tinykv/etcd-certificate.pem old.pem")
        server.run("cp /etc/tinykv/gateway-certificate.pem gateway.pem")
        own.run(f"scp -r bundles/{address} {address}:")
        server.run(f"sudo tinykv-install {address}")
        server.run(f"grep -q '# edited' {settings} && ! cmp -s /etc/tinykv/etcd-certificate.pem old.pem")
        server.run("if cmp -s /etc/tinykv/gateway-certificate.pem gateway.pem; then false; fi")
    until_healthy(own)


def set_up_again(network, own, addresses):
    """Installs the bundles of lost machines on new ones."""
    [bundles] = THREE.section("1. Make the bundles").blocks
    for address in addresses:
        server = network.machine(address)
        [copy] = [line for line in bundles.splitlines() if line.endswith(f"{address}:")]
        own.run(copy)
        install(server)
    until_healthy(own)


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


def lose_a_machine(network, own, address):
    lost = network.machines[address]
    forget, replace_member = read(CHANGE, "Replace a lost machine", lost).blocks
    store = store_at(own, lost)
    lost.destroy()
    own.until(THREE.section("3. Write something").blocks[0])
    left = next(other for other in SERVERS if other != address)
    own.run(replace(THREE.section("Connect an application").blocks[0], {f"{SERVERS[0]}:2383": f"{left}:2383"}))
    own.until(replace(forget, {"forget 4": f"forget {store}"}))
    new = network.machine(address)
    own.run(replace(replace_member, {SERVERS[2]: address}))
    install(new)
    until_healthy(own)


def move_a_machine(network, own):
    """10.0.0.4 takes the place of 10.0.0.2. It first gets no scheduler."""
    old = network.machines[SERVERS[1]]
    new = add_store(network, own)
    step = read(CHANGE, "Move to a new machine")
    bundle, remove_member, tell = step.blocks
    own.run(bundle)
    install(new)
    own.until("tinykv-ctl members", f"{new.address}:2380 up ")
    remove_store(own, old)
    gateway = read(CHANGE, "Add or remove a gateway")
    old.run(gateway.code("sudo systemctl mask"))
    own.run(gateway.code("tinykv-ctl gateways forget"))
    own.run(remove_member)
    old.until("$ systemctl is-active tinyscheduler-server\ninactive")
    old.run(step.code("sudo systemctl disable"))
    old.destroy()
    for address in (SERVERS[0], SERVERS[2]):
        network.machines[address].run(tell)
    until_healthy(own)


def add_store(network, own):
    # This cluster has only one region, so there is no progress to show.
    copy, _progress = read(CHANGE, "Add a store").blocks
    new = network.machine("10.0.0.4")
    own.run(copy)
    install(new, [" etcd-server"])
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
    own.until(replace(step.code("tinykv-ctl store drain"), {"ID": store}))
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

    step = read(CHANGE, "Restart all servers")
    look, restart = step.blocks
    servers[0].run(look)
    # Which lines come before the last one depends on timing.
    [(command, shown)] = commands(restart)
    own.run(f"$ {command}\n{shown[-1]}")
    until_healthy(own)


def share_a_machine(own, server):
    """A second store runs beside the first one, and no region has a replica on both."""
    step = read(Page("docs/operate/sizing.md"), "Large machines", server)
    [block] = step.blocks
    lines = replace(block, {SERVERS[0]: server.address, "cores = 8": "cores = 1", "32GiB": "1GiB"}).splitlines()
    shared = [line for line in lines if line.split()[0] in ("labels", "cores", "memory")]
    first = step.code("/etc/tinykv/tinykv-server.toml")
    second = step.code("/etc/tinykv/tinykv-server@")
    server.run(f"sudo cp {first} {second}; sudo sed -i '/^advertise-addr/s/20160/20161/' {second}")
    for file, settings in ((first, shared), (second, lines)):
        for line in settings:
            server.run(f"sudo sed -i '/^{line.split()[0]} = /d' {file}; sudo sed -i '1i {line}' {file}")
    server.run("sudo systemctl restart tinykv-server")
    server.run(step.code("sudo systemctl enable"))
    own.until("tinykv-ctl stores", f"{server.address}:20161")
    until_healthy(own)


def upgrade_from(earlier, network, package):
    """A cluster with the package and the bundles of the last release goes to this version, and back."""
    own = network.machine("10.0.0.9")
    servers = [network.machine(address) for address in SERVERS]
    shutil.copy(earlier, own.root / "home/ada")
    for machine in (own, *servers):
        shutil.copy(package, machine.root / "home/ada")
    old_name = {package.name: earlier.name}
    own.run(replace(THREE.section("1. Make the bundles").blocks[0], old_name))
    for server in servers:
        server.run(replace(THREE.section("2. Install them").blocks[0], {SERVERS[0]: server.address, **old_name}))
    own.until(THREE.section("3. Write something").blocks[0])
    own.run(THREE.section("Check the cluster").blocks[0])
    until_healthy(own)

    install_new = CHANGE.section("Upgrade").code("sudo apt install ./")
    [(restart, _)] = commands(CHANGE.section("Restart all servers").blocks[1])

    def restart_into(version):
        own.run(restart)
        for server in servers:
            for unit in ("tinyscheduler-server", "tinykv-server", "tinykv-gateway"):
                server.until(f"sudo /proc/$(sudo systemctl show -P MainPID {unit})/exe --version", version)
        own.run("$ tinykv-ctl txn get apple\nvalue  red")

    for machine in (own, *servers):
        machine.run(install_new)
    restart_into(package.name.split("_")[1])
    until_healthy(own)
    own.run(THREE.section("Connect an application").blocks[0])

    for server in servers:
        server.run(replace(install_new, old_name))
    restart_into(earlier.name.split("_")[1])
    until_healthy(own)
    for machine in (own, *servers):
        machine.destroy()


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
    copy, force, look = step.blocks
    left = network.machines[SERVERS[0]]
    lost = [server for server in network.machines.values() if server not in (own, left)]
    stores = [store_at(own, server) for server in lost]
    for server in lost:
        server.destroy()

    left.run(copy)
    left.run(force)
    [(recover, shown)] = commands(look)
    left.run(f"$ {recover}\n{shown[0]}")
    left.run(f"{recover} {replace(step.code('--yes --lost'), {'4,5': ','.join(stores)})}")
    for server in lost:
        own.until("tinykv-ctl stores", f"{server.address}:20160 down for ")
    left.run(step.code("sudo systemctl start tinykv-server"))
    for store in stores:
        own.until(f"$ {replace(step.code('tinykv-ctl store forget'), {'ID': store})}\nstate removed")
    own.until(step.code("tinykv-ctl status"), step.code("2 more stores"))
    own.run(THREE.section("3. Write something").blocks[0])
    set_up_again(network, own, SERVERS[1:])


def lose_all_machines(network, own):
    """The backup of the drill is left."""
    for server in [server for server in network.machines.values() if server != own]:
        server.destroy()
    set_up_again(network, own, SERVERS)
    step = read(BACKUP, "When all machines are lost")
    own.until(f"$ {step.code('tinykv-ctl regions')}\n{THREE_REPLICAS}")
    own.run(f"tinykv-ctl {step.code('restore --check')} drill")
    own.run(replace(step.code("tinykv-ctl restore"), {"DIR": "drill"}))
    own.run(step.code("tinykv-ctl check"))
    own.run("$ tinykv-ctl txn get apple\nvalue  red")


def main():
    work, cgroup, package, *earlier = map(Path, sys.argv[1:])
    network = Network(work, cgroup)
    try:
        if earlier:
            upgrade_from(earlier[0], network, package)
        own = first_cluster(network, package)
        lose_all_data(network, own)
        daily_backup(network, own)
        renew_certificates(network, own)
        for address in SERVERS:
            lose_a_machine(network, own, address)
        replace_a_disk(own, network.machines[SERVERS[2]])
        reboot(own, network.machines[SERVERS[2]])
        lose_most_machines(network, own)
        lose_all_machines(network, own)
        move_a_machine(network, own)
        upgrade(network, own)
        share_a_machine(own, next(it for it in network.machines.values() if it != own))
    except Failure as failure:
        for machine in network.machines.values():
            print(f"\n{machine.name}:\n{machine.logs()}")
        print(f"\n{failure}")
        sys.exit(1)


main()

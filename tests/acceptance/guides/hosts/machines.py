"""Machines in namespaces: each has its own disk, address, processes and systemd. They reach each other only."""

import os
import pty
import selectors
import subprocess
import time
from pathlib import Path

from pages import Failure, commands, missing

HERE = Path(__file__).parent

# Other processes may keep the CPUs busy.
DEADLINE = 300


def run(*command, **options):
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
    if done.returncode != 0:
        raise Failure(f"{' '.join(map(str, command))}\n{done.stdout}")
    return done.stdout


class Network:
    """All machines of a test, and nothing else. Their mounts and networks end with the namespaces of this process."""

    def __init__(self, work, cgroup):
        self.work, self.cgroup = work, cgroup
        self.machines = {}
        # `ip netns` keeps names there.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "switch", "type", "bridge")
        run("ip", "link", "set", "switch", "up")

    def machine(self, address):
        """Starts a new machine with an empty disk."""
        machine = Machine(self, address)
        self.machines[address] = machine
        return machine


class Typist:
    """Types the commands of a document into its `shell`."""

    def run(self, block):
        """Types the commands of a block. Each must succeed, and print what the block shows."""
        for command, expected in commands(block):
            output = self.shell.type(command)
            lacking = missing(expected, output)
            if lacking:
                raise Failure(f"$ {command}\n{output}\nThe text shows lines that are not there:\n" + "\n".join(lacking))
        return output

    def until(self, block, contains=""):
        """Repeats each command of a block until it prints what the block shows, and a text that it `contains`."""
        for command, expected in commands(block):
            output = ""

            def is_true():
                nonlocal output
                output = self.shell.ask(command)
                return contains in " ".join(output.split()) and not missing(expected, output)

            shown = "\n".join([*expected, contains])
            wait(lambda: f"$ {command}\n{output}\nThe text promises:\n{shown}", is_true)
        return output


class Machine(Typist):
    def __init__(self, network, address):
        self.network, self.address = network, address
        self.name = "machine-" + address.rpartition(".")[2]
        self.directory = network.work / self.name
        self.root = self.directory / "root"
        self.cgroup = network.cgroup / self.name
        self.cgroup.mkdir(exist_ok=True)
        for name in ("root", "changes", "work"):
            (self.directory / name).mkdir(parents=True)
        disk = f"lowerdir={network.work}/disk,upperdir={self.directory}/changes,workdir={self.directory}/work,volatile"
        run("mount", "-t", "overlay", "-o", disk, "overlay", self.root)
        (self.root / "etc/hostname").write_text(f"{self.name}\n", encoding="utf-8")
        (self.root / "etc/hosts").write_text(f"127.0.0.1 localhost {self.name}\n", encoding="utf-8")
        run("ip", "netns", "add", self.name)
        # A machine that replaces another one also gets its hardware address, which the others may still remember.
        hardware = f"02:00:00:00:00:{int(address.rpartition('.')[2]):02x}"
        cable = ["type", "veth", "peer", "name", "eth0", "address", hardware, "netns", self.name]
        run("ip", "link", "add", self.name, *cable)
        run("ip", "link", "set", self.name, "master", "switch", "up")
        run("ip", "-n", self.name, "address", "add", f"{address}/24", "dev", "eth0")
        run("ip", "-n", self.name, "link", "set", "eth0", "up")
        run("ip", "-n", self.name, "link", "set", "lo", "up")
        self.start()

    def start(self):
        self.boot = subprocess.Popen(
            ["ip", "netns", "exec", self.name, "unshare", "--mount", "--uts", "--ipc", "--pid", "--cgroup"]
            + ["--fork", "--kill-child", HERE / "boot", self.root],
            preexec_fn=lambda: (self.cgroup / "cgroup.procs").write_text("0", encoding="utf-8"),
            stdin=subprocess.DEVNULL,
        )
        self.enter = None
        wait(f"{self.name} starts", lambda: self.has_started())
        self.shell = Shell(self)

    def has_started(self):
        if self.boot.poll() is not None:
            raise Failure(f"{self.name} does not start")
        children = Path(f"/proc/{self.boot.pid}/task/{self.boot.pid}/children").read_text(encoding="utf-8").split()
        if not children:
            return False
        self.enter = ["nsenter", "--target", children[0], "--all"]
        state = subprocess.run(self.enter + ["systemctl", "is-system-running"], capture_output=True, text=True)
        return state.stdout.strip() in ("running", "degraded")

    def reboot(self):
        # The machine would wait for its terminal.
        self.shell.process.stdin.close()
        self.shell.process.wait()
        run(*self.enter, "systemctl", "reboot")
        wait(f"{self.name} ends its processes", lambda: self.boot.poll() is not None)
        self.start()

    def destroy(self):
        """Cuts the power, and throws the machine away."""
        self.boot.kill()
        self.boot.wait()
        events = self.cgroup / "cgroup.events"
        wait(f"{self.name} is dead", lambda: "populated 0" in events.read_text(encoding="utf-8"))
        run("umount", "--lazy", self.root)
        # The kernel removes the links of a namespace only later, and the next machine may need this name immediately.
        run("ip", "link", "delete", self.name)
        run("ip", "netns", "delete", self.name)
        run("rm", "-r", "--one-file-system", self.directory)
        del self.network.machines[self.address]

    def login(self, command):
        return self.enter + ["runuser", "--login", "ada", "--command", command]

    def logs(self):
        journal = ["journalctl", "--no-pager", "--lines=40", "--unit=tiny*"]
        return subprocess.run(self.enter + journal, capture_output=True, text=True).stdout


class Shell:
    """The terminal of an administrator who may use sudo, and who confirms every prompt with the return key."""

    END = "the-command-has-ended"

    def __init__(self, machine):
        self.machine = machine
        self.process = subprocess.Popen(
            machine.login("exec bash 2>&1"),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.selector = selectors.DefaultSelector()
        self.selector.register(self.process.stdout, selectors.EVENT_READ)

    def type(self, command):
        """Runs a command that must succeed. What it sets is there for the next ones."""
        output, status = self.execute(command, "set -e; . /command < <(yes ''); set +e")
        if status != 0:
            raise Failure(f"$ {command}\n{output}\nThe command has failed.")
        return output

    def ask(self, command):
        """Runs a command that may fail."""
        return self.execute(command, "(set -e; . /command < <(yes ''))")[0]

    def execute(self, command, line):
        (self.machine.root / "command").write_text(command + "\n", encoding="utf-8")
        self.process.stdin.write(f"{line}; printf '\\n{self.END} %s\\n' $?\n".encode())
        self.process.stdin.flush()
        output, deadline = "", time.monotonic() + DEADLINE
        while f"\n{self.END} " not in output or not output.endswith("\n"):
            if not self.selector.select(deadline - time.monotonic()):
                raise Failure(f"$ {command}\n{output}\nThe command has not ended after {DEADLINE} seconds.")
            read = os.read(self.process.stdout.fileno(), 65536).decode(errors="replace")
            if not read:
                return output, 1
            output += read
        output, _, status = output.rpartition(f"\n{self.END} ")
        return output, int(status)


class Terminal:
    """A second terminal, for a command that runs until ctrl-d."""

    def __init__(self, machine, command):
        self.keyboard, end = pty.openpty()
        self.process = subprocess.Popen(machine.login(command), stdin=end, stdout=end, stderr=end)
        os.close(end)

    def close(self):
        os.write(self.keyboard, b"\x04")
        wait("the program ends after ctrl-d", lambda: self.process.poll() is not None)


def wait(condition, is_true):
    """Waits until the condition is true. After the deadline, the test fails with the description of the condition."""
    deadline = time.monotonic() + DEADLINE
    while not is_true():
        if time.monotonic() > deadline:
            description = condition if isinstance(condition, str) else condition()
            raise Failure(f"{description}\nThis is not so after {DEADLINE} seconds.")
        time.sleep(0.2)

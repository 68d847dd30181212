"""Runs the binaries of a release and the servers that they use, and packs what they have stored."""

import gzip
import json
import os
import re
import shutil
import socket
import subprocess
import tempfile
import time
from pathlib import Path

# Stored data has this path, and the tests unpack it there.
HOME = Path("/srv/edgeflow-compat-5")
COMPAT = Path(__file__).resolve().parent.parent
REPOSITORY = COMPAT.parents[2]
PATIENCE_S = 150
MODES = {"serve": 21700, "run": 21702}


def wait_until(condition, what):
    deadline = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.3)


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def call(*words, **options):
    done = subprocess.run([str(word) for word in words], capture_output=True, text=True, check=False, **options)
    if done.returncode:
        raise RuntimeError(f"{words}: {done.stdout}{done.stderr}")
    return done.stdout


def efctl(port, *words):
    return call("efctl", *words, env=os.environ | {"EFCTL_COORDINATOR": f"127.0.0.1:{port}"})


def write_file(name, lines):
    """Writes atomically, because a job may monitor the folder."""
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(".next").write_text("".join(f"{line}\n" for line in lines))
    Path(".next").rename(name)


def write_numbers(folder, first, last):
    write_file(f"{folder}/{first:05}.csv", range(first, last + 1))


def read_rows(folder="out"):
    return call("sh", COMPAT / "rows.sh", folder).splitlines() if any(Path(folder).glob("*")) else []


def await_stable(read, seconds=6):
    """Returns the value of `read` once it is not empty, and has stopped changing."""
    previous = None
    while not (value := read()) or value != previous:
        previous = value
        time.sleep(seconds)
    return value


def write_placeholder_keys(data_dir):
    """Keeps a coordinator from generating secrets."""
    Path(data_dir).mkdir()
    Path(data_dir, "cluster.key").write_text("efk1." + "A" * 42 + "E\n")
    member = {"node": 1, "name": data_dir, "secret": f"placeholder-{data_dir}", "generation": 0, "stage": "alone"}
    Path(data_dir, "coordinator.json").write_text(json.dumps(member))


class Recording:
    """One run of a sample's steps in HOME. The reference run is not killed, and gives the expected rows."""

    def __init__(self, folder, is_reference):
        self.folder = folder
        self.is_reference = is_reference
        self.scratch = Path(tempfile.mkdtemp(prefix="edgeflow-record-"))
        self.scratch.chmod(0o755)
        self.processes = {}
        self.commands = {}

    def __enter__(self):
        os.chdir("/")
        shutil.rmtree(HOME, ignore_errors=True)
        HOME.mkdir()
        os.chdir(HOME)
        return self

    def __exit__(self, error, *_):
        self.kill(*self.processes)
        if error:
            print(f"the logs are in {self.scratch}")
        else:
            shutil.rmtree(self.scratch)

    def copy(self, *names):
        for name in names:
            shutil.copy(self.folder / name, name)

    def start(self, name, command=None, port=None, **options):
        """Starts a process, by default with its last command, and waits for its port."""
        if command:
            self.commands[name] = (command.split() if isinstance(command, str) else command, port, options)
        command, port, options = self.commands[name]
        with (self.scratch / f"{name}.log").open("a") as log:
            process = self.processes[name] = subprocess.Popen(command, stdout=log, stderr=log, **options)
        wait_until(lambda: not port or is_listening(port) or process.poll() is not None, name)
        if port and process.poll() is not None:
            raise RuntimeError(f"{name}: {self.read_log(name)}")

    def read_log(self, name):
        return (self.scratch / f"{name}.log").read_text()

    def kill(self, *names):
        processes = [self.processes.pop(name) for name in names]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()

    def stop(self, name):
        process = self.processes.pop(name)
        process.terminate()
        process.wait()

    def crash(self, *names):
        if not self.is_reference:
            self.kill(*names)

    def restart(self, *names):
        if not self.is_reference:
            self.kill(*names)
            for name in names:
                self.start(name)

    def start_both_modes(self, file, flags=lambda mode: ""):
        """Starts a job under `efctl serve`, which stores its plan, and under `efctl run`, which plans it at each start."""
        self.copy(file)
        write_placeholder_keys("serve")
        self.start("serve", "efctl serve --data-dir serve --slots 16 --listen 127.0.0.1:21700", MODES["serve"])
        self.start("run", f"efctl run {file} -D mode=run {flags('run')} --state-dir run --listen 127.0.0.1:21702", MODES["run"])
        efctl(MODES["serve"], "submit", file, "-D", "mode=serve", *flags("serve").split(), "--until", "running")
        for port in MODES.values():
            await_running(port)

    def save(self, name, rows=None):
        """Writes the expected rows of the reference run, or else the archive."""
        if self.is_reference:
            text = "".join(f"{row}\n" for row in sorted(rows or read_rows()))
            (self.folder / f"{name}-expected.gz").write_bytes(gzip.compress(text.encode(), mtime=0))
            return

        for file in filter(Path.is_file, HOME.rglob("*")):
            if re.search(rb"PRIVATE KEY|\bef1\.|/work/|/home/|/root/|/tmp/", file.read_bytes()):
                raise RuntimeError(f"{file} has a key, a token or a path of this machine")
        options = ["--owner=0", "--group=0", "--sort=name", "--use-compress-program=gzip -9n"]
        call("tar", *options, "-cf", self.folder / f"{name}.tar.gz", *sorted(os.listdir()))


def list_jobs(port):
    return json.loads(efctl(port, "get", "jobs", "-o", "json"))


def await_running(port):
    def is_running():
        try:
            states = {job["state"] for job in list_jobs(port)}
        except RuntimeError:
            return False
        return states - {"FINISHED"} == {"RUNNING"}

    wait_until(is_running, f"the jobs at port {port}")


def take_checkpoints(ports=None, but=()):
    for port in ports or MODES.values():
        await_running(port)
        for job in list_jobs(port):
            if job["state"] == "RUNNING" and job["name"] not in but:
                efctl(port, "checkpoint", job["id"], "--wait")


def settle(ports=None, read=read_rows, but=()):
    """Takes checkpoints until the output no longer changes."""
    return await_stable(lambda: take_checkpoints(ports, but) or read(), 4)

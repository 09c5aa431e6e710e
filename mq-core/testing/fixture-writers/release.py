"""Runs the programs of a release for a writer of fixtures, on free ports of the loopback address."""

import socket
import subprocess
import tempfile
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

WORKSPACE = Path(__file__).resolve().parents[3]
TIMEOUT_S = 120
# The rows of order keys name their broker, so the tests' broker has the same name.
BROKER_SETTINGS = [
    "brokerName=broker-a",
    "mappedFileSizeCommitLog=1048576",
    "transactionTimeOut=200",
    "transactionCheckInterval=1000",
]

_picked_ports: set[int] = set()


def free_port() -> int:
    """Returns another port each time, also while the programs have not bound the earlier ones."""
    while True:
        with socket.create_server(("127.0.0.1", 0)) as server:
            port = server.getsockname()[1]
        if port not in _picked_ports:
            _picked_ports.add(port)
            return port


def eventually(condition: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        # A server that is still starting refuses connections.
        with suppress(OSError, subprocess.CalledProcessError):
            if holds():
                return
        time.sleep(0.2)
    raise TimeoutError(f"timed out waiting until {condition}")


def stop(*processes: subprocess.Popen) -> None:
    for process in processes:
        process.terminate()
        process.wait()


class Release:
    """The programs in one directory. They run in a temporary directory, and end with the `with` block."""

    def __init__(self, programs: str) -> None:
        self._programs = Path(programs).resolve()
        self._temporary = tempfile.TemporaryDirectory()
        self._processes: list[subprocess.Popen] = []
        self._name_server_port = free_port()
        self.directory = Path(self._temporary.name)
        self.environment = {"HOME": str(self.directory), "NAMESRV_ADDR": f"127.0.0.1:{self._name_server_port}"}

    def __enter__(self) -> "Release":
        return self

    def __exit__(self, *_: object) -> None:
        stop(*reversed(self._processes))
        self._temporary.cleanup()

    def start(self, command: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen:
        """Starts a command whose words contain no spaces."""
        program, *arguments = command.split()
        process = subprocess.Popen(
            [self._programs / program, *arguments], cwd=self.directory, env=self.environment, stdout=stdout, text=True
        )
        self._processes.append(process)
        return process

    def run(self, command: str) -> str:
        """Runs a command to its end, and returns its output."""
        process = self.start(command, subprocess.PIPE)
        output, _ = process.communicate()
        if process.returncode != 0:
            raise subprocess.CalledProcessError(process.returncode, command)
        return output

    def start_broker(self, topics: list[str], queues: int, *settings: str) -> subprocess.Popen:
        flags = " ".join(f"--set {setting}" for setting in [*BROKER_SETTINGS, *settings])
        broker = self.start(f"mq up --no-console --port {free_port()} --namesrv-port {self._name_server_port} {flags}")
        for topic in topics:
            create = f"mq admin topic create {topic} --queues {queues}"
            eventually(f"topic {topic} is created", lambda create=create: self.run(create))
        return broker

    def save(self, crate: str, name: str, statements: list[str]) -> None:
        """Writes a fixture of this release among the tests of `crate`. It fails if the file exists."""
        version = self.run("mq --version").split()[1]
        path = WORKSPACE / crate / "tests/fixtures" / version / f"{name}.sql"
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open("x", encoding="utf-8") as file:
            print(f"-- Written by the programs of release {version}. Never change this file.", file=file)
            print(*statements, sep="\n", file=file)

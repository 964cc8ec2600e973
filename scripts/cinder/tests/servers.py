"""Starts servers on the loopback, and waits for things."""

import itertools
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

TIMEOUT = 600
# These are below the ports that the kernel gives to clients, so a server that restarts finds its own free.
PORTS = itertools.count(18000)


def until(what: str, holds: Callable[[], Any], every: float = 0.3) -> Any:
    deadline = time.monotonic() + TIMEOUT
    while not (result := holds()):
        assert time.monotonic() < deadline, f"it is not so that {what}"
        time.sleep(every)
    return result


def is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def free_port() -> int:
    return next(port for port in PORTS if not is_open(port))


def run(*argv: object, **options: Any) -> str:
    done = subprocess.run(list(map(str, argv)), capture_output=True, text=True, **options)
    assert done.returncode == 0, f"{argv}: {done.stdout[-3000:]}{done.stderr[-3000:]}"
    return done.stdout


class Server:
    def __init__(self, log: Path, *argv: object, **env: object) -> None:
        self.log, self.argv = log, list(map(str, argv))
        self.env = {**os.environ, **{name: str(value) for name, value in env.items()}}
        self.start()

    def start(self) -> None:
        with self.log.open("ab") as log:
            self.began = log.tell()
            self.process = subprocess.Popen(self.argv, env=self.env, cwd=self.log.parent, stdin=subprocess.DEVNULL,
                                            stdout=log, stderr=log, start_new_session=True)

    def kill(self) -> None:
        if self.process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def said(self) -> str:
        """Return the log since the last start. The server must still run."""
        text = self.log.read_bytes()[self.began:].decode(errors="replace")
        assert self.process.poll() is None, text[-3000:]
        return text

    def await_log(self, text: str) -> None:
        until(f"{self.log} says {text}", lambda: text in self.said())

    def await_port(self, port: int) -> None:
        until(f"the server of {self.log} listens", lambda: self.said() is not None and is_open(port))

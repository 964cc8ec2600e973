"""Runs curve-nbd, and turns its exit codes into exceptions."""

import functools
import json
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, TypeVar, cast

from cinder import exception
from oslo_log import log

LOG = log.getLogger(__name__)

Fields = dict[str, Any]


class Failed(exception.VolumeBackendAPIException):
    """A command has failed. The text is the program's, with the cause and the cure."""


class Invalid(Failed):
    pass


class NotFound(Failed):
    pass


class Busy(Failed):
    pass


class Exists(Failed):
    pass


class Unreachable(Failed):
    pass


ERRORS = {2: Invalid, 3: NotFound, 4: Busy, 5: Exists, 6: Unreachable}
# A command with this exit code has printed its result, which lists a problem.
DEGRADED = 7
# This outlasts the restart of a gateway, a failover of the MDS, and the lease of a gateway that has crashed.
RETRY_SECONDS = 15

Call = TypeVar("Call", bound=Callable[..., Any])


def repeated_on(passing: type[Failed]) -> Callable[[Call], Call]:
    """Repeat a whole call for a while if it fails in a way that usually ends by itself."""
    def decorate(call: Call) -> Call:
        @functools.wraps(call)
        def repeat(*args: Any, **kwargs: Any) -> Any:
            deadline = 0.0
            while True:
                try:
                    return call(*args, **kwargs)
                except passing:
                    deadline = deadline or time.monotonic() + RETRY_SECONDS
                    if time.monotonic() > deadline:
                        raise
                time.sleep(1)
        return cast(Call, repeat)
    return decorate


@dataclass
class Gateway:
    program: str
    control: str

    def run(self, command: str, *operands: object, stdin: str = "", **flags: object) -> str:
        """Run a command. No operand can pass for a flag, and stdin is never logged.

        There is no timeout: the program reports a gateway that is silent, and a copy may take hours.
        """
        options = [f"--{name.replace('_', '-')}={value}" for name, value in flags.items() if value is not None]
        argv = [self.program, *command.split(), f"--control={self.control}", *options, "--", *map(str, operands)]
        LOG.debug("Running %s", argv)
        try:
            done = subprocess.run(argv, input=stdin.encode(), capture_output=True)
        except OSError as error:
            raise Failed(data=f"cannot run {self.program}: {error}: install curve-nbd, or set curve_program")
        if done.returncode not in (0, DEGRADED):
            said = done.stderr.decode(errors="replace").strip()
            raise ERRORS.get(done.returncode, Failed)(data=said or f"`{command}` has ended with {done.returncode}")
        return done.stdout.decode()

    def get(self, command: str, *operands: object) -> Fields:
        return dict(json.loads(self.run(command, *operands, output="json")))

    def all(self, command: str, *operands: object) -> list[Fields]:
        return list(json.loads(self.run(command, *operands, output="json")))

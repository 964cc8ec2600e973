"""Runs curve-nbd, and turns its exit codes into exceptions."""

import json
import subprocess
from dataclasses import dataclass
from typing import Any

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


ERRORS = {2: Invalid, 3: NotFound, 4: Busy, 5: Exists}
# A command with this exit code has printed its result, which lists a problem.
DEGRADED = 7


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

"""The curve-nbd side of the tests."""

import json
import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from servers import Server, free_port, run, until

PROGRAM = os.environ["CURVE_TEST_PROGRAM"]


class Gateway(Server):
    def __init__(self, home: Path, name: str, *flags: object, portal: bool = True) -> None:
        self.control, self.portal = f"unix:{home}/{name}.control", f"127.0.0.1:{free_port()}"
        self.nbd = home / f"{name}.nbd"
        super().__init__(home / f"{name}.log", PROGRAM, "serve", "--control", self.control,
                         "--nbd-listen", f"unix:{self.nbd}", *flags, *["--iscsi-listen", self.portal] * portal)

    def start(self) -> None:
        super().start()
        self.await_log("listening iscsi" if self.portal in self.argv else "listening nbd")

    def __call__(self, line: str) -> Any:
        said = run(PROGRAM, *line.split(), env={**os.environ, "CURVE_CONTROL": self.control, "CURVE_OUTPUT": "json"})
        return json.loads(said or "null")


class Cluster:
    """The default pool has three disks, and bulk a small one. Cinder's gateway is no portal, and two others are."""

    def __init__(self, home: Path, cleanup: ExitStack) -> None:
        def keep(server: Any) -> Any:
            cleanup.callback(server.kill)
            return server

        def chunkserver(name: str, *flags: str) -> None:
            keep(Server(home / f"{name}.log", PROGRAM, "chunkserver", "--data-dir", home / name, "--mds", mds,
                        "--listen", f"127.0.0.1:{free_port()}", "--peer-listen", f"127.0.0.1:{free_port()}",
                        "--reserve", "64M", *flags)).await_log("listening chunkserver")

        self.mds = mds = f"127.0.0.1:{free_port()}"
        keep(Server(home / "mds.log", PROGRAM, "mds", "--data-dir", home / "mds", "--listen", mds,
                    "--copysets", 3)).await_log("listening mds")
        for name in "cs1", "cs2", "cs3":
            chunkserver(name)
        self.admin: Gateway = keep(Gateway(home, "admin", "--mds", mds, "--owner", "admin", portal=False))
        self.portals: list[Gateway] = [keep(Gateway(home, name, "--mds", mds, "--owner", name)) for name in ("a", "b")]
        self.admin(f"pool create bulk --replicas 1 --failure-domain disk --mds {mds}")
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "size=600M,mode=700", "tmpfs", home / "cs4")
        cleanup.callback(run, "umount", home / "cs4")
        chunkserver("cs4", "--pool", "bulk")
        until("both pools serve", lambda: not any(p.get("needs") for p in self.admin(f"pool list --mds {mds}")))

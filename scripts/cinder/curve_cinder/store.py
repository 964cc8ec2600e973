"""Volumes and snapshots, by their names in curve-nbd. Each method may be repeated after a crash at any point."""

from contextlib import suppress
from dataclasses import dataclass
from typing import Optional

from .gateway import Busy, Exists, Failed, Fields, Gateway, Invalid, NotFound, repeated_on
from .specs import Limits

DEFAULT_POOL = "default"
OWN_TASKS = {"flatten", "rollback", "move", "curve-snapshot", "curve-clone", "curve-flatten", "curve-rollback"}


@dataclass
class Wanted:
    """What Cinder has recorded about a volume."""

    name: str
    size: int
    pool: str
    limits: Limits


def pool_of(volume: Fields) -> str:
    return str(volume.get("pool", DEFAULT_POOL))


class Store:
    def __init__(self, gateway: Gateway, max_depth: int) -> None:
        self._gateway = gateway
        self._max_depth = max_depth
        self._status: Fields = {}

    @property
    def curvebs(self) -> Fields:
        """What the gateway says about its CurveBS cluster, which is nothing for another store."""
        self._status = self._status or self._gateway.get("status")
        return dict(self._status.get("curvebs", {}))

    def pools(self) -> list[Fields]:
        """List the pools that may take new volumes, with their space if that is known."""
        self._status = self._gateway.get("status")
        if self._status.get("read_only"):
            raise Failed(data="the gateway runs with --read-only: set curve_control to another one")
        space = {} if self.curvebs else self._gateway.get("df")
        return space.get("pools") or [{**space, "name": DEFAULT_POOL}]

    def find(self, name: str) -> Optional[Fields]:
        with suppress(NotFound):
            if "@" not in name:
                return self._gateway.get("volume info", name)
            return next((s for s in self.snapshots(name.partition("@")[0]) if s["name"] == name), None)
        return None

    def volumes(self, directory: str) -> list[Fields]:
        with suppress(NotFound):
            return self._gateway.all("volume list", directory)
        return []

    @property
    def has_snapshots(self) -> bool:
        return not self.curvebs or "snapshot_servers" in self.curvebs

    def snapshots(self, volume: str) -> list[Fields]:
        return self._gateway.all("volume snapshot list", volume) if self.has_snapshots else []

    def create(self, wanted: Wanted) -> None:
        limits = {flag: value for flag, value in wanted.limits.items() if value}
        with suppress(Exists):
            self._gateway.run("volume create", wanted.name, wanted.size, stdin="", **limits,
                              pool=None if wanted.pool == DEFAULT_POOL else wanted.pool)

    def clone(self, source: str, wanted: Wanted) -> None:
        origin = self._gateway.get("volume info", source.partition("@")[0])
        pool = None if wanted.pool == pool_of(origin) else wanted.pool
        try:
            self._await_tasks(wanted.name)
            if not self.find(wanted.name):
                self._clone_or_copy(source, wanted.name, pool)
            made = self._gateway.get("volume info", wanted.name)
            # A clone on CurveBS can have no snapshots, and one in another pool should not read from the first.
            if "source" in made and (self.curvebs or pool or self._is_deep(made)):
                self._gateway.run("volume flatten", wanted.name, detach=not self.curvebs)
            self.adjust(wanted)
        except Failed:
            with suppress(Failed):
                self.remove(wanted.name)
            raise

    def _clone_or_copy(self, source: str, name: str, pool: Optional[str]) -> None:
        """Copy what cannot be cloned, such as a source that is too deep or has all the snapshots that it can have.

        A copy shows one moment too. If it can get no snapshot, the store refuses it while a client may write.
        """
        if self.has_snapshots:
            with suppress(Invalid):
                self._gateway.run("volume clone", source, name, pool=pool)
                return
        self._once_closed("volume copy", source, name, pool=pool, no_snapshots=True)

    def _is_deep(self, clone: Fields) -> bool:
        """Follow the sources. One that is deleted stays in the recycle bin while it has clones."""
        for _ in range(self._max_depth):
            name = clone["source"].partition("@")[0]
            found = self.find(name) or {v["name"]: v for v in self._gateway.all("volume list --recycled")}.get(name)
            if not found or "source" not in found:
                return False
            clone = found
        return True

    def adjust(self, wanted: Wanted) -> None:
        """Give a volume its pool, at least its size, and its limits."""
        found = self._gateway.get("volume info", wanted.name)
        if pool_of(found) != wanted.pool or "moving_from" in found:
            self._await_tasks(wanted.name)
            self._gateway.run("volume move", wanted.name, pool=wanted.pool)
        self.grow(found, wanted.size)
        self.limit(found, wanted.limits)

    def limit(self, volume: Fields, limits: Limits) -> None:
        if any(volume[field] != value for field, value in limits.items()):
            self._gateway.run("volume set", volume["name"], stdin="", **limits)

    def grow(self, volume: Fields, size: int) -> None:
        if volume["size_bytes"] < size:
            self._gateway.run("volume resize", volume["name"], size)

    def rename(self, old: str, new: str) -> None:
        if old != new:
            self._await_tasks(old)
            self._gateway.run("volume rename", old, new)

    def overwrite(self, name: str, raw_file: str) -> None:
        self._once_closed("volume import", raw_file, name, format="raw", overwrite=True)

    def remove(self, name: str) -> None:
        for task in self._tasks(name):
            with suppress(Failed):  # It may have ended first.
                self._gateway.run("task cancel", task)
        with suppress(NotFound):
            self._once_closed("volume rm", name, purge=self.curvebs.get("user", "root") == "root")

    def create_snapshots(self, names: list[str]) -> None:
        """Make snapshots of one moment."""
        if not self.has_snapshots:  # The gateway would make one that cannot be restored, and that blocks all copies.
            raise Failed(data="a snapshot on CurveBS needs a snapshot server: see `serve --curve-snapshot-server`")
        for name in names:
            self._await_tasks(name)
        if not all(self.find(name) for name in names):
            self._gateway.run("volume snapshot create", *names)

    def remove_snapshot(self, name: str) -> None:
        if self.has_snapshots:
            self._await_tasks(name)
            with suppress(NotFound):
                self._once_closed("volume snapshot rm", name)

    def roll_back(self, snapshot: str) -> None:
        self._await_tasks(snapshot.partition("@")[0], snapshot)
        self._once_closed("volume snapshot rollback", snapshot, discard=True)

    @repeated_on(Busy)
    def _once_closed(self, command: str, *operands: str, **flags: object) -> None:
        """Run a command that needs a volume without clients. It stays open for a moment after a detach."""
        self._gateway.run(command, *operands, stdin="", **flags)

    def _tasks(self, *subjects: str) -> list[str]:
        return [task["id"] for task in self._gateway.all("task list")
                if task["subject"].split(" ")[0] in subjects and task["kind"] in OWN_TASKS and not task["ended_at"]]

    def _await_tasks(self, *subjects: str) -> None:
        """Wait for work that outlives the call that has started it. The next command deals with its outcome."""
        for task in self._tasks(*subjects):
            with suppress(Failed):
                self._gateway.run("task wait", task)

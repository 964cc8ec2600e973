"""Cinder's driver interface."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Optional

from cinder import context, coordination, exception, objects
from cinder.image import image_utils
from cinder.objects import Group, GroupSnapshot, Snapshot, Volume
from cinder.volume import driver, volume_utils
from oslo_log import log

from . import VERSION
from .attachments import CONNECT, DETACH, DISCONNECT, check_callers, current_attachment, initiator_of, recorded_hosts
from .gateway import Busy, Failed, Fields, Gateway, Invalid, Unreachable, repeated_on
from .options import OPTIONS
from .specs import limits_of
from .store import DEFAULT_POOL, Store, Wanted, pool_of
from .targets import Hosts, Targets

LOG = log.getLogger(__name__)

GIB = 1 << 30
NAME = re.compile(r"(?!\.+$)[A-Za-z0-9_.-]{1,200}")
# Schedules, backups, mirrors and copies remove their snapshots by themselves.
TRANSIENT = re.compile(r"(auto|backup|mirror|lazy-copy|temporary)-[0-9a-f]{8}-.*")
INITIATOR = re.compile(r"(iqn|eui|naa)\.[!-~]{1,219}")

patient = repeated_on(Unreachable)


def whole_gib(volume: Fields) -> int:
    return int(-(-volume["size_bytes"] // GIB))


def target_of(volume: Volume) -> str:
    return f"iqn.2026-11.io.curve:cinder.{volume.name_id}"


def pool_in(host: str) -> str:
    return str(volume_utils.extract_host(host, "pool") or DEFAULT_POOL)


def lock_of(volume: Volume) -> str:
    """Name the lock of a volume's target. A migration passes both from one volume ID to another."""
    return f"{volume.name_id}-curve-target"


@contextmanager
def locked_target(volume: Volume) -> Iterator[tuple[str, Callable[[], Hosts]]]:
    """Yield a volume's target, and a function that reads Cinder's records of its attachments."""
    with coordination.COORDINATOR.get_lock(lock_of(volume)):
        yield target_of(volume), partial(recorded_hosts, volume)


class CurveDriver(driver.VolumeDriver):
    """Keeps volumes in curve-nbd, and attaches them over iSCSI."""

    VERSION = VERSION

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.configuration.append_config_values(OPTIONS)
        self._gateway = Gateway(self.configuration.curve_program, self.configuration.curve_control)
        self._store = Store(self._gateway, self.configuration.curve_max_clone_depth)

    @staticmethod
    def get_driver_options() -> list[Any]:
        return OPTIONS

    def check_for_setup_error(self) -> None:
        """Check the options. A gateway that is away is no error here, since Cinder would soon stop trying."""
        check_callers()
        options = self.configuration
        if len(options.curve_chap_key or "") < 16:
            raise exception.InvalidInput(reason="curve_chap_key needs 16 characters: use `openssl rand -hex 16`")
        if not all(NAME.fullmatch(part) for part in options.curve_directory.split("/")):
            raise exception.InvalidInput(reason=f"curve_directory is {options.curve_directory!r}: use a name like a/b")
        try:
            self._targets = Targets(self._gateway, options.curve_chap_key, options.curve_portal_networks)
        except ValueError as error:
            raise exception.InvalidInput(reason=f"curve_portal_networks must be like 10.0.0.0/24,fd00::/64: {error}")

    def _update_volume_stats(self) -> None:
        try:
            volumes = patient(self._store.volumes)(self.configuration.curve_directory)
            pools = [self._pool_stats(pool, volumes) for pool in patient(self._store.pools)()]
        except Failed as error:
            LOG.error("The backend takes no new volumes: %s", error)
            pools = [{"pool_name": DEFAULT_POOL, "backend_state": "down",
                      "total_capacity_gb": 0, "free_capacity_gb": 0, "reserved_percentage": 0}]
        self._stats = {
            "volume_backend_name": self.configuration.safe_get("volume_backend_name") or "curve",
            "vendor_name": "Open Source", "driver_version": VERSION, "storage_protocol": "iSCSI",
            "backend_state": pools[0]["backend_state"], "pools": pools,
            # The manager reads these here, and only at its start, when the gateway may be away.
            "shared_targets": False, "sparse_copy_volume": True,
        }

    def _pool_stats(self, pool: Fields, volumes: list[Fields]) -> Fields:
        native, volumes = not self._store.curvebs, [volume for volume in volumes if pool_of(volume) == pool["name"]]
        return {
            "pool_name": pool["name"], "curve_pool": pool["name"], "backend_state": "up", "total_volumes": len(volumes),
            "total_capacity_gb": pool["usable_bytes"] / GIB if native else "unknown",
            "free_capacity_gb": max(0, pool["usable_bytes"] - pool["used_bytes"]) / GIB if native else "unknown",
            "provisioned_capacity_gb": pool["promised_bytes"] / GIB if native else sum(map(whole_gib, volumes)),
            "reserved_percentage": self.configuration.reserved_percentage,
            "max_over_subscription_ratio": self.configuration.max_over_subscription_ratio,
            "filter_function": self.get_filter_function(), "goodness_function": self.get_goodness_function(),
            "thin_provisioning_support": True, "thick_provisioning_support": False,
            "multiattach": True, "online_extend_support": True, "QoS_support": True, "replication_enabled": False,
            "consistent_group_snapshot_enabled": native,
        }

    def _name(self, volume: Volume) -> str:
        return f"{self.configuration.curve_directory}/{volume.name}"

    def _snapshot_name(self, snapshot: Snapshot) -> str:
        """A snapshot cannot be renamed, so provider_id has the name of a managed one."""
        return f"{self._name(snapshot.volume)}@{snapshot.provider_id or snapshot.name}"

    def _wanted(self, volume: Volume, type_id: Optional[str] = None, host: Optional[str] = None,
                size: Optional[int] = None) -> Wanted:
        gib = size or volume.size
        return Wanted(self._name(volume), gib * GIB, pool_in(host or volume.host),
                      limits_of(type_id or volume.volume_type_id, gib))

    # Volumes

    @patient
    def create_volume(self, volume: Volume) -> None:
        self._store.create(self._wanted(volume))

    @patient
    def create_cloned_volume(self, volume: Volume, src_vref: Volume) -> None:
        self._store.clone(self._name(src_vref), self._wanted(volume))

    @patient
    def create_volume_from_snapshot(self, volume: Volume, snapshot: Snapshot) -> None:
        self._store.clone(self._snapshot_name(snapshot), self._wanted(volume))

    @patient
    def delete_volume(self, volume: Volume) -> None:
        self._retire_target(volume)
        try:
            with suppress(Invalid):  # No volume can have such a name.
                self._store.remove(self._name(volume))
        except Busy as error:
            LOG.warning("%s", error)  # Cinder does not log the text of this exception.
            raise exception.VolumeIsBusy(str(error))

    @patient
    def extend_volume(self, volume: Volume, new_size: int) -> None:
        before, after = self._wanted(volume), self._wanted(volume, size=new_size)
        found = self._gateway.get("volume info", after.name)
        self._store.grow(found, after.size)
        if after.limits != before.limits:  # Otherwise those that an administrator has set by hand stay.
            self._store.limit(found, after.limits)

    @patient
    def retype(self, ctxt: context.RequestContext, volume: Volume, new_type: Fields, diff: Fields,
               host: Fields) -> bool:
        self._store.adjust(self._wanted(volume, new_type["id"], host["host"]))
        return True

    @patient
    def migrate_volume(self, ctxt: context.RequestContext, volume: Volume, host: Fields) -> tuple[bool, None]:
        if volume_utils.extract_host(host["host"]) != volume_utils.extract_host(volume.host):
            return False, None
        self._store.adjust(self._wanted(volume, host=host["host"]))
        return True, None

    # Images pass through a sparse file, so that Cinder's own checks see them and this machine needs no initiator.

    @patient
    def copy_image_to_volume(self, ctxt: context.RequestContext, volume: Volume, image_service: Any, image_id: str,
                             disable_sparse: bool = False) -> None:
        with image_utils.temporary_file() as file:
            image_utils.fetch_to_raw(ctxt, image_service, image_id, file, self.configuration.volume_dd_blocksize,
                                     size=volume.size, run_as_root=False)
            self._settle_target(volume)
            self._store.overwrite(self._name(volume), file)

    @patient
    def copy_volume_to_image(self, ctxt: context.RequestContext, volume: Volume, image_service: Any,
                             image_meta: Fields) -> None:
        with image_utils.temporary_file() as file:
            self._gateway.run("volume export", self._name(volume), file, format="raw", overwrite=True)
            volume_utils.upload_volume(ctxt, image_service, image_meta, file, volume, run_as_root=False)

    # Snapshots. Cinder keeps groups by itself, and needs the driver only for their common moment.

    @patient
    def create_snapshot(self, snapshot: Snapshot) -> None:
        self._store.create_snapshots([self._snapshot_name(snapshot)])

    @patient
    def create_group_snapshot(self, ctxt: context.RequestContext, group_snapshot: GroupSnapshot,
                              snapshots: list[Snapshot]) -> tuple[None, None]:
        if not volume_utils.is_group_a_cg_snapshot_type(group_snapshot):
            raise NotImplementedError()
        self._store.create_snapshots([self._snapshot_name(snapshot) for snapshot in snapshots])
        return None, None

    def create_group_from_src(self, ctxt: context.RequestContext, group: Group, volumes: list[Volume],
                              group_snapshot: Optional[GroupSnapshot] = None,
                              snapshots: Optional[list[Snapshot]] = None, source_group: Optional[Group] = None,
                              source_vols: Optional[list[Volume]] = None) -> tuple[None, None]:
        if not source_vols or not volume_utils.is_group_a_cg_snapshot_type(group):
            raise NotImplementedError()
        moment = [f"{self._name(source)}@group-{group.id}" for source in source_vols]
        patient(self._store.create_snapshots)(moment)
        try:
            for snapshot, volume in zip(moment, volumes):
                patient(self._store.clone)(snapshot, self._wanted(volume))
        finally:
            for snapshot in moment:
                patient(self._store.remove_snapshot)(snapshot)
        return None, None

    @patient
    def delete_snapshot(self, snapshot: Snapshot) -> None:
        try:
            self._store.remove_snapshot(self._snapshot_name(snapshot))
        except Busy as error:
            LOG.warning("%s", error)
            raise exception.SnapshotIsBusy(str(error))

    @patient
    def revert_to_snapshot(self, ctxt: context.RequestContext, volume: Volume, snapshot: Snapshot) -> None:
        self._settle_target(volume)
        self._store.roll_back(self._snapshot_name(snapshot))

    # Attachments

    def validate_connector(self, connector: Fields) -> None:
        if not INITIATOR.fullmatch(initiator_of(connector)):
            raise exception.InvalidConnectorException(missing="initiator, from /etc/iscsi/initiatorname.iscsi")

    @patient
    def initialize_connection(self, volume: Volume, connector: Fields, **kwargs: Any) -> Fields:
        self.validate_connector(connector)
        # Unless it is told the block size, a unit takes that of a partition table, which the guest can change.
        block_size = 512 if self._store.curvebs else self._gateway.get("volume info", self._name(volume))["block_size"]
        with locked_target(volume) as (target, records):
            data = self._targets.admit(target, records, current_attachment(CONNECT), initiator_of(connector),
                                       self._name(volume), block_size)
        return {"driver_volume_type": "iscsi",
                "data": {**data, "volume_id": volume.id, "discard": not self._store.curvebs}}

    @patient
    def terminate_connection(self, volume: Volume, connector: Optional[Fields], **kwargs: Any) -> bool:
        """Say whether the volume has other attachments. Without a connector, all hosts lose it."""
        with locked_target(volume) as (target, records):
            if not connector:
                self._targets.remove(target)
                return False
            if not INITIATOR.fullmatch(initiator_of(connector)):
                return False  # Such a host was never let in.
            return self._targets.release(target, records, current_attachment(DISCONNECT), initiator_of(connector))

    def create_export(self, ctxt: context.RequestContext, volume: Volume, connector: Fields) -> None:
        """initialize_connection makes the target."""

    def ensure_export(self, ctxt: context.RequestContext, volume: Volume) -> None:
        """Targets are stored, and outlive all restarts."""

    @patient
    def remove_export(self, ctxt: context.RequestContext, volume: Volume) -> None:
        """A forced detach names its attachment only in this call. Other callers have nothing left to end."""
        if attachment := current_attachment(DETACH):
            with locked_target(volume) as (target, records):
                self._targets.release(target, records, attachment, "")

    def _settle_target(self, volume: Volume) -> None:
        """Remove a target that is left from a crashed attach, since its unit keeps the volume from being replaced."""
        with locked_target(volume) as (target, records):
            self._targets.settle(target, records)

    def _retire_target(self, volume: Volume) -> None:
        """Remove the target of a volume that will not be attached again, and the file of its lock."""
        with locked_target(volume) as (target, _):
            self._targets.remove(target)
        coordination.synchronized_remove(lock_of(volume))

    # Existing volumes and snapshots

    @patient
    def manage_existing_get_size(self, volume: Volume, existing_ref: Fields) -> int:
        return whole_gib(self._unmanaged_volume(volume, existing_ref))

    @patient
    def manage_existing(self, volume: Volume, existing_ref: Fields) -> None:
        found = self._unmanaged_volume(volume, existing_ref)
        wanted = self._wanted(volume, size=whole_gib(found))
        if pool_of(found) != wanted.pool:
            raise exception.ManageExistingInvalidReference(
                existing_ref=existing_ref, reason=f"it is in another pool: end the host with #{pool_of(found)}")
        # The rename refuses a volume in use before anything has changed. After a failure the volume gets its name
        # back, so that it is not deleted with Cinder's record.
        self._store.rename(found["name"], wanted.name)
        try:
            self._store.adjust(wanted)
        except Failed:
            self._store.rename(wanted.name, found["name"])
            raise

    @patient
    def unmanage(self, volume: Volume) -> None:
        self._retire_target(volume)

    @patient
    def manage_existing_snapshot_get_size(self, snapshot: Snapshot, existing_ref: Fields) -> int:
        return whole_gib(self._referenced(self._name(snapshot.volume) + "@", existing_ref))

    @patient
    def manage_existing_snapshot(self, snapshot: Snapshot, existing_ref: Fields) -> Fields:
        name = self._referenced(self._name(snapshot.volume) + "@", existing_ref)["name"].partition("@")[2]
        if TRANSIENT.fullmatch(name):
            raise exception.ManageExistingInvalidReference(
                existing_ref=existing_ref, reason="curve-nbd will remove this snapshot: manage a `volume clone` of it")
        for other in objects.SnapshotList.get_all_for_volume(context.get_admin_context(), snapshot.volume_id):
            if other.id != snapshot.id and name == (other.provider_id or other.name):
                raise exception.ManageExistingAlreadyManaged(volume_ref=name)
        return {"provider_id": name}

    def unmanage_snapshot(self, snapshot: Snapshot) -> None:
        """The snapshot stays as it is."""

    def _unmanaged_volume(self, volume: Volume, reference: Fields) -> Fields:
        if renamed := self._store.find(self._name(volume)):
            return renamed
        found = self._referenced(self.configuration.curve_directory + "/", reference)
        # A volume that was migrated here is named after its _name_id.
        if known := volume_utils.extract_id_from_volume_name(reference["source-name"]):
            for field in "id", "_name_id":
                if objects.VolumeList.get_all(context.get_admin_context(), filters={field: known}):
                    raise exception.ManageExistingAlreadyManaged(volume_ref=found["name"])
        return found

    def _referenced(self, prefix: str, reference: Fields) -> Fields:
        name = reference.get("source-name") if isinstance(reference, dict) else None
        with suppress(Invalid):
            if isinstance(name, str) and NAME.fullmatch(name) and (found := self._store.find(prefix + name)):
                return found
        raise exception.ManageExistingInvalidReference(
            existing_ref=reference, reason=f"source-name must be the NAME of an existing {prefix}NAME")

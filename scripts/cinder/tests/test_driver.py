"""Calls the driver itself, to see its exceptions and to stop it between two commands."""

import itertools
import os
import subprocess
import sys
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from cinder import context, coordination, exception, objects
from cinder.common.config import CONF
from cinder.volume.configuration import Configuration
from cinder.volume.manager import VolumeManager

from cloud import CHAP_KEY, Cloud
from curve_cinder.driver import CurveDriver
from curve_cinder.options import OPTIONS
from rest import Fields, Rest, connector, disk_io
from servers import Server, run, until
from storage import PROGRAM, Cluster, Gateway


@pytest.fixture(scope="module", autouse=True)
def configured(cloud: Cloud) -> Iterator[None]:
    CONF(["--config-file", str(cloud.conf)])
    coordination.COORDINATOR.start()
    yield
    coordination.COORDINATOR.stop()


def driver_for(control: str, **options: object) -> CurveDriver:
    group = str(uuid.uuid4())
    configuration = Configuration(OPTIONS, group)
    for name, value in {"control": control, "program": PROGRAM, "chap_key": CHAP_KEY,
                        "portal_networks": ["127.0.0.0/8"], **options}.items():
        CONF.set_override("curve_" + name, value, group)
    driver = CurveDriver(configuration=configuration)
    driver.check_for_setup_error()
    driver.set_initialized()
    return driver


def as_manager(driver: CurveDriver, method: Callable[..., Any], attachment_id: str, *args: object) -> None:
    """Run a step of Cinder's manager, but leave the attachment's record as it is, as a crash would."""
    ctxt = context.get_admin_context()
    attachment = objects.VolumeAttachment.get_by_id(ctxt, attachment_id)
    manager = mock.Mock(driver=driver, _parse_connection_options=lambda ctxt, volume, info: info)
    method(manager, ctxt, objects.Volume.get_by_id(ctxt, attachment.volume_id), attachment, *args)


def new_volume(size: int = 10, type_id: Any = None) -> Any:
    return objects.Volume(id=str(uuid.uuid4()), _name_id=None, size=size, host="node@curve#default",
                          status="available", volume_type_id=type_id)


class Crash(BaseException):
    pass


def through_crashes(call: Callable[..., Any], *args: object) -> Any:
    """Let a call die after one command, then after two, and so on. Repeat it once more after it has succeeded."""
    def mortal(argv: list[str], **options: Any) -> Any:
        if next(commands) == life:
            raise Crash()
        return real(argv, **options)

    real = subprocess.run
    for life in itertools.count(1):
        commands = itertools.count()
        with suppress(Crash), mock.patch("subprocess.run", mortal):
            call(*args)
            break
    return call(*args)


@pytest.fixture(params=["cluster", "directory", "curvebs"])
def gateway(request: Any, cluster: Cluster, curvebs: Gateway, home: Path, cleanup: ExitStack) -> Gateway:
    if request.param != "directory":
        return cluster.admin if request.param == "cluster" else curvebs
    alone = Gateway(home, "alone", "--data-dir", home / "alone")
    cleanup.callback(alone.kill)
    return alone


def test_every_call_can_be_repeated_after_a_crash(gateway: Gateway) -> None:
    def io(volume: Any, *commands: str) -> None:
        assert not disk_io(through_crashes(driver.initialize_connection, volume, connector("one"))["data"], *commands)
        through_crashes(driver.terminate_connection, volume, connector("one"))

    driver, first, restored, clone, managed = driver_for(gateway.control), *map(new_volume, (10, 12, 11, 11))
    snapshot = objects.Snapshot(id=str(uuid.uuid4()), volume=first, provider_id=None)
    through_crashes(driver.create_volume, first)
    io(first, "write -P 1 0 1M")
    through_crashes(driver.create_snapshot, snapshot)
    through_crashes(driver.extend_volume, first, 11)
    io(first, "write -P 2 0 1M", "write -P 2 10G 1M")
    through_crashes(driver.create_volume_from_snapshot, restored, snapshot)
    through_crashes(driver.create_cloned_volume, clone, first)
    through_crashes(driver.revert_to_snapshot, None, first, snapshot)
    io(first, "read -P 1 0 1M")
    through_crashes(driver.delete_snapshot, snapshot)
    through_crashes(driver.delete_volume, first)
    through_crashes(driver.manage_existing, managed, {"source-name": clone.name})
    io(restored, "read -P 1 0 1M", "read -P 0 11G 1M")
    io(managed, "read -P 2 0 1M", "read -P 2 10G 1M")
    for volume in restored, managed:
        through_crashes(driver.delete_volume, volume)
    assert gateway("volume list") + gateway("volume snapshot list") + gateway("target list") == []


@pytest.mark.parametrize("noted", [True, False], ids=["new", "made by 0.5.0"])
def test_detach_counts_once_while_its_record_lingers(cinder: Rest, cluster: Cluster, noted: bool) -> None:
    def terminate(disk: Fields) -> None:
        through_crashes(as_manager, driver, VolumeManager._connection_terminate, disk["attachment_id"])

    driver, volume = driver_for(cluster.admin.control), cinder.create("volume", size=1, volume_type="glance")
    first, second, two = cinder.attach(volume), cinder.attach(volume), cinder.attach(volume, "two")
    for user in cluster.admin(f"chap list {two['target_iqn']}")["users"]:
        if not noted and user not in (first["auth_username"], two["auth_username"]):
            cluster.admin(f"chap rm {two['target_iqn']} --user {user}")
    cinder.io(volume, "write 0 4k")
    terminate(first)
    assert not disk_io(second, "read 0 4k")
    terminate(second)
    assert disk_io(second, "read 0 4k") and not disk_io(two, "read 0 4k", host="two")
    terminate(two)
    cinder.io(volume, "write 0 4k")
    assert not cluster.admin("target list")
    cinder.detach_all(volume)


def test_attach_that_cinder_has_given_up_ends_with_the_next_call(cinder: Rest, cluster: Cluster) -> None:
    def abandon() -> None:
        attachment = cinder.reserve(volume)
        through_crashes(as_manager, driver, VolumeManager._connection_create, attachment, connector("lost"))
        cinder.call("DELETE", f"attachments/{attachment}")  # Cinder tells no driver, as it shows only a reservation.

    driver, volume = driver_for(cluster.admin.control), cinder.create("volume", size=1)
    snapshot = cinder.create("snapshot", volume_id=volume)
    abandon()
    with cinder.attached(volume) as disk:
        admitted = [entry["initiator"] for entry in cluster.admin(f"acl list {disk['target_iqn']}")]
    assert admitted == [connector("one")["initiator"]]
    abandon()
    cinder.act(volume, "revert", snapshot_id=snapshot)
    assert not cluster.admin("target list")
    until("Cinder's own snapshot is gone", lambda: len(cinder.get("snapshots")["snapshots"]) == 1)


def test_cinder_that_hides_the_attachment_is_refused() -> None:
    with mock.patch.object(VolumeManager, "_connection_terminate", lambda self: None):
        with pytest.raises(exception.VolumeDriverException, match="newer curve_cinder"):
            driver_for("")


def test_source_with_all_its_snapshots_is_copied(cluster: Cluster) -> None:
    driver, source, clone = driver_for(cluster.admin.control), new_volume(), new_volume()
    driver.create_volume(source)
    for number in range(256):
        cluster.admin(f"volume snapshot create cinder/{source.name}@s{number}")
    assert not disk_io(driver.initialize_connection(source, connector("one"))["data"], "write -P 1 0 1M")
    driver.terminate_connection(source, connector("one"))
    try:
        driver.create_cloned_volume(clone, source)
        assert not disk_io(driver.initialize_connection(clone, connector("one"))["data"], "read -P 1 0 1M")
    finally:
        driver.delete_volume(source)
        driver.delete_volume(clone)


def test_read_only_gateway_takes_no_volumes(home: Path, cleanup: ExitStack) -> None:
    reading = Gateway(home, "memory", "--memory", "--read-only", portal=False)
    cleanup.callback(reading.kill)
    assert driver_for(reading.control).get_volume_stats()["backend_state"] == "down"


@pytest.mark.parametrize("option, value", [
    ("chap_key", "short"), ("directory", "../x"), ("directory", ""), ("portal_networks", ["10.0.0.1/8"])])
def test_wrong_option_is_named(option: str, value: object) -> None:
    with pytest.raises(exception.InvalidInput, match="curve_" + option):
        driver_for("", **{option: value})


def test_gateway_that_is_away_deletes_nothing_and_takes_nothing(home: Path) -> None:
    driver = driver_for(f"unix:{home}/nobody")
    driver.init_capabilities()
    assert driver.capabilities["backend_state"] == "down" and driver.capabilities["sparse_copy_volume"]
    with pytest.raises(exception.VolumeBackendAPIException, match="serve"):
        driver.delete_volume(new_volume())


def test_call_waits_for_a_gateway_that_restarts(cluster: Cluster) -> None:
    driver, volume = driver_for(cluster.admin.control), new_volume()
    cluster.admin.kill()
    with mock.patch("curve_cinder.gateway.time", wraps=time) as clock:
        clock.sleep.side_effect = lambda _: cluster.admin.start()
        driver.create_volume(volume)
    assert cluster.admin("volume list")
    driver.delete_volume(volume)


def test_deleted_sources_count_towards_the_depth(cluster: Cluster) -> None:
    driver, volumes = driver_for(cluster.admin.control), [new_volume() for _ in range(7)]
    driver.create_volume(volumes[0])
    for source, clone in zip(volumes, volumes[1:]):
        driver.create_cloned_volume(clone, source)
        driver.delete_volume(source)
    flattened = {task["subject"] for task in cluster.admin("task list") if task["kind"] == "flatten"}
    driver.delete_volume(volumes[-1])
    assert [f"cinder/{volume.name}" in flattened for volume in volumes].index(True) == 5


@pytest.fixture(scope="module")
def old_curvebs(home: Path, cleanup: ExitStack) -> Gateway:
    """This one does not clear its chunks, and has no snapshot server."""
    old = Gateway(home, "dirty", "--data-dir", home / "dirty", *os.environ["CURVE_TEST_DIRTY_CURVEBS"].split())
    cleanup.callback(old.kill)
    return old


def test_curvebs_that_does_not_clear_chunks_is_used(old_curvebs: Gateway) -> None:
    assert driver_for(old_curvebs.control).get_volume_stats()["backend_state"] == "up"


def test_snapshot_without_a_snapshot_server_is_refused(old_curvebs: Gateway) -> None:
    driver, volume = driver_for(old_curvebs.control), new_volume()
    driver.create_volume(volume)
    with pytest.raises(exception.VolumeBackendAPIException, match="curve-snapshot-server"):
        driver.create_snapshot(objects.Snapshot(id=str(uuid.uuid4()), volume=volume, provider_id=None))


@pytest.mark.parametrize("status", ["backing-up", "in-use"])
def test_clone_without_a_snapshot_server_shows_one_moment(old_curvebs: Gateway, home: Path, status: str) -> None:
    def client(volume: Any, code: str) -> list[object]:
        uri = f"nbd+unix:///cinder/{volume.name}?socket={old_curvebs.nbd}"
        return [sys.executable, "-u", "-m", "nbd", "--uri", uri, "-c", code]

    driver, source, clone = driver_for(old_curvebs.control), new_volume(), new_volume()
    driver.create_volume(source)
    source.status = status
    writer = Server(home / "writer.log", *client(source, """for n in range(1 << 30):
        for at in 0, 1 << 30:
            h.pwrite(n.to_bytes(512, "big"), at)
        print("wrote")"""))
    try:
        writer.await_log("wrote")
        driver.create_cloned_volume(clone, source)
    finally:
        writer.kill()
    read = 'for at in 0, 1 << 30: print(int.from_bytes(h.pread(512, at), "big"))'
    first, last = map(int, run(*client(clone, read)).split())
    assert first - last in (0, 1)


@pytest.mark.parametrize("specs, qos, cure", [
    ({"curve:pool": "bulk"}, {}, "curve_pool"), ({}, {"read_iops_sec": 5}, "front-end"),
    ({}, {"total_iops_sec": "-1"}, "whole number"), ({}, {"total_bytes_sec_max": 9}, "set that too")])
def test_unknown_spec_makes_no_volume(cloud: Cloud, cluster: Cluster, specs: Any, qos: Any, cure: str) -> None:
    volume = new_volume(type_id=cloud.cinder.new_type(cure, specs, **qos))
    with pytest.raises(exception.InvalidQoSSpecs if qos else exception.InvalidVolumeType, match=cure):
        driver_for(cluster.admin.control).create_volume(volume)
    assert not cluster.admin("volume list")


def test_refused_calls_leave_a_volume_as_it_was(cluster: Cluster, home: Path) -> None:
    driver, volume, admin = driver_for(cluster.admin.control), new_volume(), cluster.admin
    driver.create_volume(volume)
    for initiator in "any", "--help", "iqn.a b", "iqn.$(x)", None:
        with pytest.raises((exception.InvalidConnectorException, exception.VolumeBackendAPIException)):
            driver.initialize_connection(volume, {"initiator": initiator})
        assert not admin("target list")

    disk = driver.initialize_connection(volume, connector("one"))["data"]
    assert not disk_io(disk, "write -P 1 0 700M")
    with pytest.raises(exception.VolumeBackendAPIException, match="no space"):
        driver.migrate_volume(None, volume, {"host": "node@curve#bulk"})
    assert "pool" not in admin("volume list")[0] and not disk_io(disk, "read -P 1 0 700M")
    driver.terminate_connection(volume, None)
    assert not admin("target list")

    uri = f"nbd+unix:///cinder/{volume.name}?socket={admin.nbd}"
    client = Server(home / "client.log", "qemu-io", "-f", "raw", "-c", "sleep 600000", uri)
    until("the client has the volume", lambda: admin("status")["exports"])
    with pytest.raises(exception.VolumeIsBusy, match="busy"):
        driver.delete_volume(volume)
    client.kill()
    driver.delete_volume(volume)
    assert not admin("volume list")

"""Who can log in, and where."""

import random
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Optional

import pytest

from cloud import CHAP_KEY, Cloud, from_guide
from rest import Fields, Refused, Rest, connector, disk_io
from servers import until
from storage import Cluster, Gateway


def test_each_host_has_its_own_secret_until_its_last_attachment_ends(cinder: Rest, cloud: Cloud) -> None:
    shared = cinder.new_type("shared", {"volume_backend_name": "curve", "multiattach": "<is> True"})
    volume = cinder.create("volume", size=1, volume_type=shared)
    with cinder.attached(volume) as one:
        with cinder.attached(volume, "two") as two, cinder.attached(volume):
            assert not disk_io(one, "write -P 1 0 1M") + disk_io(two, "read -P 1 0 1M", host="two", path=1)
            assert "Authentication failure" in disk_io(one, "read 0 4k", host="two")
        for path in 0, 1:
            assert disk_io(two, "read 0 4k", host="two", path=path)
            assert not disk_io(one, "read -P 1 0 1M", path=path)
    for log in cloud.home.glob("*.log"):
        assert not [s for s in (CHAP_KEY, one["auth_password"], two["auth_password"]) if s in log.read_text()], log


def test_host_has_access_exactly_while_one_of_its_servers_has_the_volume(cinder: Rest, cluster: Cluster) -> None:
    """20 servers on two hosts attach 500 times, and detach again. Those of a host have equal connectors."""
    def reserve() -> Optional[str]:
        try:
            return cinder.reserve(volume)
        except Refused as error:  # Cinder takes no reservation while it shows the volume as reserved or attaching.
            assert "to reserve, but the current status is" in str(error)
            return None

    def toggle(server: int, delay: float) -> None:
        time.sleep(delay)
        if server in attached:
            cinder.detach(attached.pop(server))
            return
        host = hosts[server]
        attached[server] = known[host] = cinder.connect(until("the volume can be reserved", reserve, 0.05), host)
        assert not disk_io(attached[server], "write 0 4k", host=host), f"server {server} has no disk"

    volume, dice = cinder.create("volume", size=1, volume_type="glance"), random.Random(1)
    hosts = ["one", "two"] * 10
    attached: dict[int, Fields] = {}
    known: dict[str, Fields] = {}
    left = 500
    with ThreadPoolExecutor(len(hosts)) as pool:
        while left or attached:
            # Few stay attached, so that a host often gets its first server or loses its last.
            coming = dice.sample([s for s in range(len(hosts)) if s not in attached], min(left, dice.randint(0, 4)))
            changing = coming + [server for server in sorted(attached) if dice.random() < 0.7]
            left -= len(coming)
            list(pool.map(toggle, changing, [dice.uniform(0, 0.3) for _ in changing]))
            for host, connection in known.items():
                served = any(hosts[server] == host for server in attached)
                for path in 0, 1:
                    refusal = disk_io(connection, "read 0 4k", host=host, path=path)
                    assert served != bool(refusal), f"{host} has {refusal or 'access'}, {left} attaches before the end"
    assert not cluster.admin("target list")


def test_image_in_glances_type_has_two_readers(cinder: Rest) -> None:
    volume = cinder.create("volume", size=1, volume_type=from_guide("glance-api.conf")["curve"]["cinder_volume_type"])
    with cinder.attached(volume), cinder.attached(volume, "two") as second:
        assert not disk_io(second, "read 0 4k", host="two")


def test_connection_without_a_record_and_a_server_leave_each_other_alone(cinder: Rest) -> None:
    def call(action: str) -> Fields:
        return cinder.post(f"volumes/{volume}/action", **{action: {"connector": connector("one")}})

    volume = cinder.create("volume", size=1)
    with cinder.attached(volume) as disk:
        for action in ["os-initialize_connection"] * 2 + ["os-terminate_connection"] * 2:
            call(action)
            assert not disk_io(disk, "read 0 4k")
        call("os-initialize_connection")
    assert not disk_io(disk, "read 0 4k")
    call("os-terminate_connection")
    assert disk_io(disk, "read 0 4k")
    with cinder.attached(volume) as disk:
        call("os-terminate_connection")
        assert disk_io(disk, "read 0 4k")


def test_attachment_that_is_connected_again_has_only_its_last_host(cinder: Rest) -> None:
    attachment = cinder.reserve(cinder.create("volume", size=1))
    one, _, two, _ = (cinder.connect(attachment, host) for host in ("one", "one", "two", "two"))
    assert disk_io(one, "read 0 4k") and not disk_io(two, "read 0 4k", host="two")
    cinder.detach(two)
    assert disk_io(two, "read 0 4k", host="two")


def test_forced_detach_ends_the_attachment_that_it_names(cinder: Rest) -> None:
    def force(attachment: str, **fields: object) -> None:
        cinder.post(f"volumes/{volume}/action", **{"os-force_detach": {"attachment_id": attachment, **fields}})

    volume = cinder.create("volume", size=1, volume_type="glance")
    first, second, two = cinder.attach(volume), cinder.attach(volume), cinder.attach(volume, "two")
    force(first["attachment_id"], connector=connector("one"))
    force(cinder.reserve(volume), connector=connector("one"))
    assert not disk_io(second, "read 0 4k")
    unconnected = cinder.reserve(volume)
    force(second["attachment_id"], connector=connector("one"))
    assert disk_io(second, "read 0 4k") and not disk_io(two, "read 0 4k", host="two")

    force(unconnected)  # Without a connector, all hosts lose the volume. The record of two stays.
    assert disk_io(two, "read 0 4k", host="two")
    with cinder.attached(volume, "two") as again:
        assert not disk_io(again, "read 0 4k", host="two")
    assert disk_io(again, "read 0 4k", host="two")
    cinder.detach(two)


def test_read_only_gateway_is_no_path(cinder: Rest, cluster: Cluster, home: Path) -> None:
    volume = cinder.create("volume", size=1)
    reading = Gateway(home, "reading", "--mds", cluster.mds, "--owner", "reading", "--read-only")
    try:
        with cinder.attached(volume) as disk:
            probe = f"target portals {disk['target_iqn']} {connector('one')['initiator']}"
            until("the gateway is announced", lambda: len(cluster.admin(probe)) == 3)
            again = cinder.connect(disk["attachment_id"])
        assert sorted(again["target_portals"]) == [gateway.portal for gateway in cluster.portals]
    finally:
        reading.process.terminate()  # This withdraws its portal.
        reading.process.wait()


def test_only_ready_portals_are_named(cinder: Rest, cluster: Cluster) -> None:
    volume, (hung, healthy) = cinder.create("volume", size=1), cluster.portals
    hung.process.send_signal(signal.SIGSTOP)
    try:
        with cinder.attached(volume) as disk:
            assert disk["target_portals"] == [healthy.portal]
        healthy.kill()
        with pytest.raises(Refused):
            cinder.attach(volume)
        assert not cluster.admin("target list")
    finally:
        for gateway in cluster.portals:
            gateway.kill()
            gateway.start()
    cinder.detach_all(volume)

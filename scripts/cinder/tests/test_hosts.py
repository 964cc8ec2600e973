"""Who can log in, and where."""

import signal

import pytest

from cloud import CHAP_KEY, Cloud
from rest import Refused, Rest, disk_io
from storage import Cluster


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

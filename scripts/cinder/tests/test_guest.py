"""os-brick in a Linux guest, with the settings of the iSCSI guide."""

import json
import os
import re
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from cloud import GUIDE, HERE, Cloud
from rest import Rest, connector
from servers import TIMEOUT, until
from storage import Cluster

Shell = Callable[[str], str]


@pytest.fixture
def guest(tmp_path: Path) -> Iterator[Shell]:
    def answer() -> str:
        said = ""
        while not (line := qemu.stdout.readline()).startswith("status "):
            assert line, said
            said += line
        assert line.split()[1] == "0", said
        return said.strip()

    def shell(line: str) -> str:
        print(line, file=qemu.stdin, flush=True)
        return answer()

    with subprocess.Popen([HERE.parents[1] / "initiator-guest.sh", tmp_path], text=True,
                          env={**os.environ, "GUEST_CPUS": "1"}, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        limit = threading.Timer(2 * TIMEOUT, qemu.kill)
        limit.start()
        try:
            answer()
            yield shell
        finally:
            limit.cancel()
            qemu.kill()


def start_initiator(guest: Shell, share: Path) -> None:
    blocks = re.findall("```text\n(.*?)```", GUIDE.with_name("iscsi.md").read_text(), re.S)
    for name, start in (("multipath.conf", "defaults {"), ("iscsid.conf", "node.conn[0].timeo")):
        (share / name).write_text(next(block for block in blocks if block.startswith(start)))
    shutil.copy(HERE / "brick.py", share)
    guest("cp multipath.conf /etc && mount -t tmpfs tmpfs /etc/iscsi && cp iscsid.conf /etc/iscsi")
    guest(f"echo InitiatorName={connector('one')['initiator']} >/etc/iscsi/initiatorname.iscsi")
    guest("modprobe -a scsi_dh_alua iscsi_tcp sd_mod dm-multipath dm-service-time")
    guest("/lib/systemd/systemd-udevd --daemon && iscsid")
    guest("multipathd -d -s >/dev/console 2>&1 &")


def test_io_survives_a_kill_growth_and_a_retype(cinder: Rest, cluster: Cluster, guest: Shell, tmp_path: Path) -> None:
    def passes() -> int:
        assert not (tmp_path / "failed").exists(), (tmp_path / "fio.log").read_text()
        return len((tmp_path / "passes").read_text())

    def await_io(paths: int) -> None:
        until("the paths work", lambda: guest("multipathd show paths raw format %t").count("active") == paths, 2)
        before = passes()
        until("fio goes on", lambda: passes() > before + 1)

    start_initiator(guest, tmp_path)
    volume = cinder.create("volume", size=1)
    info = f"volume info cinder/volume-{volume}"
    with cinder.attached(volume) as connection:
        (tmp_path / "connection.json").write_text(json.dumps(connection))
        guest("coproc python3 brick.py; brick() { echo >&${COPROC[1]} && read -u $COPROC && echo $REPLY; }")
        wwid = guest("brick").split()[-1]
        fio = (f"fio --name=v --filename=/dev/disk/by-id/dm-uuid-mpath-{wwid} --direct=1 --size=4m "
               "--rw=randwrite --bs=32k --verify=crc32c --verify_state_save=0 --allow_file_create=0")
        guest(f"udevadm settle && {fio} --offset=8m && touch passes")
        guest(f"until test -e stop; do {fio} --rate_iops=20 >>fio.log 2>&1 || touch failed; echo >>passes; done &")
        await_io(paths=2)

        owner = cluster.portals["ab".index(cluster.admin(info)["owner"])]
        owner.kill()
        await_io(paths=1)
        owner.start()
        await_io(paths=2)

        cinder.act(volume, "os-extend", "in-use", new_size=2)
        assert guest("brick").split()[-1] == str(2 << 30)
        guest(f"{fio} --offset=2044m")
        bulk = cinder.new_type("bulk", {"volume_backend_name": "curve", "curve_pool": "bulk"})
        cinder.act(volume, "os-retype", "in-use", new_type=bulk, migration_policy="on-demand")
        assert cluster.admin(info)["pool"] == "bulk"
        await_io(paths=2)

        guest(f"touch stop && wait $! && {fio} --offset=8m --verify_only && {fio} --offset=2044m --verify_only")
        guest("test ! -e failed && brick && ! iscsiadm -m session")


def test_glance_store_keeps_an_image_in_a_volume(cinder: Rest, cloud: Cloud, guest: Shell, tmp_path: Path) -> None:
    start_initiator(guest, tmp_path)
    for file in HERE / "image_store.py", cloud.home / "glance.conf":
        shutil.copy(file, tmp_path)
    guest("echo 10.0.2.15 guest >>/etc/hosts && hostname guest && python3 image_store.py")
    until("the image's volume is gone", lambda: not cinder.get("volumes")["volumes"])

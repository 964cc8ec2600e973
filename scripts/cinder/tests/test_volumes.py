"""Each operation goes through Cinder's REST API, and its data is compared over iSCSI."""

from pathlib import Path

from cloud import Cloud
from rest import Rest, disk_io
from servers import run, until
from storage import Cluster, Gateway


def test_life_of_a_volume(cinder: Rest) -> None:
    volume = cinder.create("volume", size=1, name="--odd 'name' $(x) \x1b[1m ü")
    with cinder.attached(volume) as disk:
        assert not disk_io(disk, "write -P 1 0 8M")
        cinder.act(volume, "os-extend", "in-use", new_size=2)
        assert not disk_io(disk, "write -P 2 2047M 1M", path=1)
        snapshot = cinder.create("snapshot", volume_id=volume)
        assert not disk_io(disk, "write -P 3 0 8M")
        clone = cinder.create("volume", source_volid=volume)
    larger = cinder.create("volume", snapshot_id=snapshot, size=3)
    cinder.act(volume, "revert", snapshot_id=snapshot)
    cinder.io(volume, "read -P 1 0 8M", "read -P 2 2047M 1M")
    until("Cinder's own snapshot is gone", lambda: len(cinder.get("snapshots")["snapshots"]) == 1)
    cinder.delete("snapshot", snapshot)
    cinder.delete("volume", volume)
    cinder.io(larger, "read -P 1 0 8M", "read -P 0 3071M 1M")
    cinder.io(clone, "read -P 3 0 8M", "read -P 2 2047M 1M")


def test_life_of_a_volume_in_a_store_that_requires_encryption(cinder: Rest, cluster: Cluster, home: Path) -> None:
    cluster.admin(f"key export {home}/recovery.key --mds {cluster.mds}")
    cluster.admin(f"key require --mds {cluster.mds}")
    try:
        test_life_of_a_volume(cinder)
        assert {volume["encrypted"] for volume in cluster.admin("volume list")} == {True}
    finally:
        cluster.admin(f"key require --off --mds {cluster.mds}")


def test_curvebs_offers_only_what_it_can_do(cinder: Rest, cloud: Cloud, curvebs: Gateway) -> None:
    offered = cloud.pools()["node@curvebs#default"]
    assert offered["QoS_support"] and not offered["consistent_group_snapshot_enabled"]
    cinder.create("volume", "error", size=1, volume_type="curvebs")
    limited = cinder.new_type("limited", {"volume_backend_name": "curvebs"}, total_iops_sec=700)
    volume = cinder.create("volume", size=10, volume_type=limited)
    assert curvebs(f"volume info cinder/volume-{volume}")["iops"] == 700
    with cinder.attached(volume) as disk:
        assert not disk["discard"] and not disk_io(disk, "write -P 1 0 1M")
    cinder.io(cinder.create("volume", source_volid=volume), "read -P 1 0 1M")


def test_clones_have_no_limit_of_depth(cinder: Rest, cluster: Cluster) -> None:
    volume = cinder.create("volume", size=1)
    for level in range(1, 11):
        cinder.io(volume, f"write -P {level} {level}M 64k")
        volume = cinder.create("volume", snapshot_id=cinder.create("snapshot", volume_id=volume))
    cinder.io(volume, *(f"read -P {level} {level}M 64k" for level in range(1, 11)))
    assert any(task["kind"] == "flatten" for task in cluster.admin("task list"))


def test_images_come_and_go_through_glance(cinder: Rest, cloud: Cloud, cluster: Cluster, tmp_path: Path) -> None:
    def upload(format: str) -> str:
        id = cinder.act(volume, "os-volume_upload_image", image_name=format, disk_format=format,
                        container_format="bare")["os-volume_upload_image"]["image_id"]
        assert cloud.glance.get(f"images/{id}")["status"] == "active"
        return id

    file = tmp_path / "image"
    run("qemu-img", "create", "-f", "qcow2", file, "64M")
    run("qemu-io", "-c", "write -P 7 60M 4M", file)
    # Cinder 26 refuses to upload a volume whose image has had no property.
    image = cloud.glance.post("images", disk_format="qcow2", container_format="bare", os_distro="debian")["id"]
    cloud.glance.call("PUT", f"images/{image}/file", data=file.read_bytes())
    volume = cinder.create("volume", size=1, imageRef=image)
    cinder.io(volume, "read -P 7 60M 4M", "write -P 8 1023M 1M")
    file.write_bytes(cloud.glance.get(f"images/{upload('qcow2')}/file"))
    run("qemu-io", "-c", "read -P 7 60M 4M", "-c", "read -P 8 1023M 1M", file)

    # A raw image is a volume in Glance's Cinder store, and nothing is copied in either direction.
    stored = cinder.new_type("stored", {"volume_backend_name": "curve", "curve_pool": "default",
                                        "image_service:store_id": "curve"})
    cinder.act(volume, "os-retype", new_type=stored)
    booted = cinder.create("volume", size=2, imageRef=upload("raw"))
    cinder.io(booted, "read -P 8 1023M 1M", "read -P 0 2047M 1M")
    assert "source" in cluster.admin(f"volume info cinder/volume-{booted}")


def test_retype_moves_an_attached_volume_with_its_snapshots(cinder: Rest, cloud: Cloud, cluster: Cluster) -> None:
    def pool_and_limits() -> list[object]:
        found = cluster.admin(f"volume info cinder/volume-{volume}")
        return [found.get(field) for field in ("pool", "iops", "iops_burst", "bps")]

    slow = cinder.new_type("slow", {"volume_backend_name": "curve", "curve_pool": "bulk"},
                           total_iops_sec=500, total_iops_sec_max=900, total_bytes_sec=50 << 20)
    volume = cinder.create("volume", size=1, volume_type=slow)
    assert pool_and_limits() == ["bulk", 500, 900, 50 << 20]
    until("the pool reports the volume", lambda: cloud.pools()["node@curve#bulk"]["provisioned_capacity_gb"] == 1)
    with cinder.attached(volume) as disk:
        assert not disk_io(disk, "write -P 1 0 8M")
        snapshot = cinder.create("snapshot", volume_id=volume)
        assert not disk_io(disk, "write -P 2 0 8M")
        cinder.act(volume, "os-retype", "in-use", new_type="curve", migration_policy="on-demand")
        assert pool_and_limits() == [None, 0, 0, 0]
        assert not disk_io(disk, "read -P 2 0 8M")
    cinder.io(cinder.create("volume", snapshot_id=snapshot), "read -P 1 0 8M")


def test_limits_for_each_gib_follow_the_size(cinder: Rest, cluster: Cluster) -> None:
    def limits(volume: str) -> list[int]:
        found = cluster.admin(f"volume info cinder/volume-{volume}")
        return [found[field] for field in ("iops", "iops_burst", "bps")]

    scaled = cinder.new_type("scaled", {"volume_backend_name": "curve", "curve_pool": "default"}, consumer="both",
                             total_iops_sec_per_gb=100, total_iops_sec_per_gb_min=150, total_iops_sec_max=450,
                             total_bytes_sec=1, total_bytes_sec_per_gb=1 << 20, size_iops_sec=4096)
    volume = cinder.create("volume", size=1, volume_type=scaled)
    assert limits(volume) == [150, 0, 1 << 20]
    snapshot = cinder.create("snapshot", volume_id=volume)
    assert limits(cinder.create("volume", snapshot_id=snapshot, size=3)) == [300, 0, 3 << 20]
    cinder.act(volume, "os-extend", new_size=2)
    assert limits(volume) == [200, 0, 2 << 20]
    clone = cinder.create("volume", source_volid=volume, size=5)
    with cinder.attached(clone) as disk:
        for_nova = disk["qos_specs"]
        assert limits(clone) == [450, 0, 5 << 20] == [for_nova["total_iops_sec"], 0, for_nova["total_bytes_sec"]]

    cluster.admin("volume create cinder/old 2500M")
    managed = cinder.create("volume", at="manageable_volumes", host="node@curve#default", ref={"source-name": "old"},
                            volume_type=scaled)
    assert limits(managed) == [300, 0, 3 << 20]
    cinder.act(managed, "os-retype", new_type="curve")
    cluster.admin(f"volume set cinder/volume-{managed} --iops 77")
    cinder.act(managed, "os-extend", new_size=4)
    assert limits(managed) == [77, 0, 0]
    cinder.act(managed, "os-retype", new_type=scaled)
    assert limits(managed) == [400, 0, 4 << 20]


def test_group_has_one_moment(cinder: Rest, cluster: Cluster) -> None:
    def members(group: str) -> list[str]:
        return cinder.get(f"groups/{group}?list_volume=true")["group"]["volumes"]

    kind = cinder.post("group_types", group_type={
        "name": "consistent", "group_specs": {"consistent_group_snapshot_enabled": "<is> True"}})["group_type"]["id"]
    groups = [cinder.create("group", group_type=kind, volume_types=["curve"])]
    marks = {cinder.create("volume", size=1, group_id=groups[0], volume_type="curve"): mark for mark in (1, 2, 3)}
    for volume, mark in marks.items():
        cinder.io(volume, f"write -P {mark} 0 1M")
    moment = cinder.create("group_snapshot", group_id=groups[0])
    marks.update({s["id"]: marks[s["volume_id"]] for s in cinder.get("snapshots")["snapshots"]})
    assert len({s["created_at"] for s in cluster.admin("volume snapshot list")}) == 1
    for source in {"group_snapshot_id": moment}, {"source_group_id": groups[0]}:
        groups.append(cinder.post("groups/action", **{"create-from-src": source})["group"]["id"])
        assert cinder.settled("group", groups[-1]) == "available" and len(members(groups[-1])) == 3
        for volume in members(groups[-1]):
            found = cinder.get(f"volumes/{volume}")["volume"]
            cinder.io(volume, f"read -P {marks[found['snapshot_id'] or found['source_volid']]} 0 1M")
    cinder.delete("group_snapshot", moment)
    assert not cluster.admin("volume snapshot list")
    for group in groups:
        cinder.post(f"groups/{group}/action", delete={"delete-volumes": True})
        assert cinder.settled("group", group) == "gone"


def test_manage_takes_only_free_volumes_of_the_directory(cinder: Rest, cluster: Cluster) -> None:
    def manage(name: str, want: str = "available") -> str:
        return cinder.create("volume", want, "manageable_volumes", host="node@curve#default", ref={"source-name": name})

    for line in "create cinder/old 1500M", "snapshot create cinder/old@monday", "create outside 1G":
        cluster.admin("volume " + line)
    volume = manage("old")
    cinder.io(volume, "write -P 1 2047M 1M")
    for name in "../outside", "--help", "a b\n", "missing":
        cinder.delete("volume", manage(name, "error"))
    cluster.admin("volume rm outside --purge")
    cinder.act(volume, "os-unmanage", "gone")
    volume = manage(f"volume-{volume}")
    cinder.io(volume, "read -P 1 2047M 1M")
    cluster.admin(f"volume schedule set cinder/volume-{volume} --every 24h --keep-last 1")
    scheduled = until("the schedule runs", lambda: cluster.admin("volume snapshot list")[1:])[0]["name"].split("@")[1]
    cinder.create("snapshot", "error", "manageable_snapshots", volume_id=volume, ref={"source-name": scheduled})
    snapshot = cinder.create("snapshot", at="manageable_snapshots", volume_id=volume, ref={"source-name": "monday"})
    cinder.io(cinder.create("volume", snapshot_id=snapshot), "read -P 0 2047M 1M")

"""OpenStack's own tests of the volume API. Tempest skips those that need Nova or cinder-backup."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from cloud import Cloud
from rest import Rest
from servers import run

# These cannot pass here, for reasons outside the driver.
LEFT_OUT = {
    "VolumeRetypeWithMigrationTest": "Cinder copies between backends with the iSCSI initiator of this machine's kernel",
}


@pytest.mark.usefixtures("cinder")
def test_volume_api(cloud: Cloud, tmp_path: Path) -> None:
    file, glance = tmp_path / "image", cloud.glance
    run("qemu-img", "create", "-f", "qcow2", file, "16M")
    image = glance.post("images", name="i", disk_format="qcow2", container_format="bare", visibility="public")["id"]
    glance.call("PUT", f"images/{image}/file", data=file.read_bytes())
    cloud.write("tempest.conf", {
        "DEFAULT": {"log_file": tmp_path / "tempest.log"},
        "oslo_concurrency": {"lock_path": tmp_path},
        "auth": {"admin_username": "admin", "admin_password": "admin", "admin_project_name": "admin"},
        "identity": {"uri_v3": cloud.urls["keystone"] + "/v3", "region": "one", "v3_endpoint_type": "public"},
        "service_available": {"nova": False, "neutron": False, "swift": False},
        "compute": {"image_ref": image, "image_ref_alt": image},
        "volume": {"max_microversion": "3.70", "disk_format": "qcow2", "backend_names": "curve,second",
                   "manage_snapshot_ref": "source-name,snapshot-%s"},
        "volume-feature-enabled": {"backup": False, "multi_backend": True,
                                   "manage_volume": True, "manage_snapshot": True},
    })
    switch_curvebs(cloud.cinder, "disable")  # Tempest's volumes are too small for it.
    with (cloud.home / "tempest.txt").open("w+") as out:
        done = subprocess.run([sys.executable, __file__], stdout=out, stderr=out, cwd=tmp_path,
                              env={**os.environ, "TEMPEST_CONFIG_DIR": str(cloud.home)})
        out.seek(0)
        said = out.read()
    switch_curvebs(cloud.cinder, "enable")
    print(*re.findall(r"^.*skipped.*|^Ran .*", said, re.M), sep="\n")
    assert done.returncode == 0 and int(re.findall(r"^Ran (\d+)", said, re.M)[0]) > 200, said


def switch_curvebs(cinder: Rest, action: str) -> None:
    cinder.call("PUT", f"os-services/{action}", json={"host": "node@curvebs", "binary": "cinder-volume"})


if __name__ == "__main__":
    import unittest

    import tempest
    import testtools

    package = Path(tempest.__file__).parent
    found = unittest.TestLoader().discover(f"{package}/api/volume", top_level_dir=package.parent)
    chosen = unittest.TestSuite(t for t in testtools.iterate_tests(found) if not any(n in t.id() for n in LEFT_OUT))
    sys.exit(not unittest.TextTestRunner(verbosity=2, descriptions=False).run(chosen).wasSuccessful())

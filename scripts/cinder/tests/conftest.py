"""All tests share one cloud, whose start takes a minute. Each leaves it empty."""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from cinder import objects

from cloud import Cloud
from rest import Rest
from servers import until
from storage import Cluster, Gateway

objects.register_all()  # Cinder's other modules need that when they are imported.


@pytest.fixture(scope="session")
def home(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("c")
    os.environ.update(CURVE_TLS_DIR=f"{path}/tls", CURVE_CONFIG="/dev/null", XDG_RUNTIME_DIR=str(path), no_proxy="*")
    return path


@pytest.fixture(scope="session")
def cleanup() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="session")
def cluster(home: Path, cleanup: ExitStack) -> Cluster:
    return Cluster(home, cleanup)


@pytest.fixture(scope="session")
def curvebs(home: Path, cleanup: ExitStack) -> Gateway:
    gateway = Gateway(home, "curvebs", "--data-dir", home / "curvebs", *os.environ["CURVE_TEST_CURVEBS"].split())
    cleanup.callback(gateway.kill)
    return gateway


@pytest.fixture(scope="session")
def cloud(home: Path, cleanup: ExitStack, cluster: Cluster, curvebs: Gateway) -> Cloud:
    return Cloud(home, cleanup, {"curve": {"curve_control": cluster.admin.control},
                                 "second": {"curve_control": cluster.admin.control, "curve_directory": "second"},
                                 "curvebs": {"curve_control": curvebs.control}})


@pytest.fixture
def cinder(cloud: Cloud, cluster: Cluster) -> Iterator[Rest]:
    yield cloud.cinder
    for volume in cloud.cinder.get("volumes")["volumes"]:
        cloud.cinder.delete("volume", volume["id"])
    assert cluster.admin("volume list") + cluster.admin("target list") == []
    until("the sources of clones are purged", lambda: not cluster.admin("volume list --recycled"))

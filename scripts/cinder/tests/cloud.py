"""An OpenStack without Nova: Keystone, Glance and the three services of Cinder, with SQLite and RabbitMQ."""

import configparser
import re
import shlex
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from rest import Rest
from servers import Server, free_port, run, until
from storage import PROGRAM

HERE = Path(__file__).resolve().parent
GUIDE = HERE.parents[2] / "docs/guide/openstack.md"
SERVICE = sys.executable, HERE / "service.py"
CHAP_KEY = "a-key-that-no-log-may-show"

Sections = dict[str, dict[str, Any]]


def from_guide(file: str) -> Sections:
    """Return what the guide tells users to put into a file."""
    parser = configparser.RawConfigParser(default_section="", strict=False)
    parser.read_string("".join(re.findall(rf"```ini\n# {file}\n(.*?)```", GUIDE.read_text(), re.S)))
    return {name: dict(parser[name]) for name in parser.sections()}


class Cloud:
    def __init__(self, home: Path, cleanup: ExitStack, backends: Sections) -> None:
        self.home, self._cleanup = home, cleanup
        self.ports = {name: free_port() for name in ("rabbit", "keystone", "glance", "cinder")}
        self.urls = {name: f"http://127.0.0.1:{port}" for name, port in self.ports.items()}
        rabbit = self._start_rabbit()
        self._start_keystone()
        rabbit.await_port(self.ports["rabbit"])
        self._start_cinder(backends)
        self._start_glance()

    def write(self, file: str, *layers: Sections) -> Path:
        parser = configparser.RawConfigParser(default_section="")
        for layer in layers:
            parser.read_dict(layer)
        with (self.home / file).open("w") as out:
            parser.write(out)
        return self.home / file

    def _start(self, name: str, *argv: object, **env: object) -> Server:
        server = Server(self.home / f"{name}.log", *argv, **env)
        self._cleanup.callback(server.kill)
        return server

    def _common(self, name: str) -> Sections:
        return {
            "DEFAULT": {"use_stderr": True},
            "database": {"connection": f"sqlite:///{self.home}/{name}.db?timeout=120", "sqlite_synchronous": False},
            "oslo_concurrency": {"lock_path": self.home / "locks"},
            "keystone_authtoken": {
                "auth_type": "password", "auth_url": self.urls["keystone"], "interface": "public",
                "www_authenticate_uri": self.urls["keystone"], "username": "admin", "password": "admin",
                "project_name": "admin", "user_domain_id": "default", "project_domain_id": "default",
                "service_token_roles": "admin",
            },
        }

    def _start_rabbit(self) -> Server:
        epmd, home = free_port(), self.home / "rabbit"
        home.mkdir()
        self._start("epmd", "epmd", "-address", "127.0.0.1", "-port", epmd).await_port(epmd)
        return self._start(
            "rabbit", "/usr/lib/rabbitmq/bin/rabbitmq-server", HOME=home, ERL_EPMD_PORT=epmd,
            RABBITMQ_NODENAME="test@localhost", RABBITMQ_NODE_IP_ADDRESS="127.0.0.1", RABBITMQ_LOGS="-",
            RABBITMQ_NODE_PORT=self.ports["rabbit"], RABBITMQ_DIST_PORT=free_port(), RABBITMQ_MNESIA_BASE=home,
            RABBITMQ_LOG_BASE=home, RABBITMQ_ENABLED_PLUGINS_FILE=home / "plugins", RABBITMQ_CONFIG_FILE=home / "none",
            RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+S 1 -kernel inet_dist_use_interface {127,0,0,1}")

    def _start_keystone(self) -> None:
        keys, url = {"key_repository": self.home / "keys"}, self.urls["keystone"] + "/v3"
        conf = self.write("keystone.conf", self._common("keystone"), {
            "fernet_tokens": keys, "fernet_receipts": keys, "credential": keys, "token": {"expiration": 86400},
            "identity": {"password_hash_rounds": 4}, "cache": {"enabled": True, "backend": "oslo_cache.dict"},
        })
        for command in ("db_sync", "fernet_setup --keystone-user root --keystone-group root",
                        f"bootstrap --bootstrap-password admin --bootstrap-region-id one --bootstrap-public-url {url}"):
            run(*SERVICE, "keystone.cmd.manage", "--config-file", conf, *command.split())
        port = self.ports["keystone"]
        self._start("keystone", *SERVICE, "keystone", port, OS_KEYSTONE_CONFIG_FILES=conf).await_port(port)
        keystone = Rest.log_in(url, url)
        for kind, name, path in ("image", "glance", ""), ("volumev3", "cinder", "/v3/%(project_id)s"):
            service = keystone.post("services", service={"type": kind, "name": name})["service"]["id"]
            keystone.post("endpoints", endpoint={
                "service_id": service, "interface": "public", "region_id": "one", "url": self.urls[name] + path})
        self.glance = Rest.log_in(url, self.urls["glance"] + "/v2")
        self.cinder = Rest.log_in(url, self.urls["cinder"] + "/v3/{project}")

    def _start_glance(self) -> None:
        # Uploads go to files, since Glance's Cinder store needs the kernel's initiator to carry data.
        conf = self.write("glance.conf", from_guide("glance-api.conf"), self._common("glance"), {
            "DEFAULT": {"bind_host": "127.0.0.1", "bind_port": self.ports["glance"], "workers": 0,
                        "enabled_backends": "files:file,curve:cinder", "image_cache_dir": self.home / "cache"},
            "paste_deploy": {"config_file": HERE / "paste.ini", "flavor": "keystone"},
            "glance_store": {"default_backend": "files"},
            "curve": {"cinder_store_auth_address": self.urls["keystone"] + "/v3", "cinder_store_user_name": "admin",
                      "cinder_store_password": "admin", "cinder_store_project_name": "admin"},
            **{name: {"filesystem_store_datadir": self.home / name}
               for name in ("files", "os_glance_tasks_store", "os_glance_staging_store")},
        })
        run(*SERVICE, "glance.cmd.manage", "--config-file", conf, "db_sync")
        self._start("glance", *SERVICE, "glance.cmd.api", "--config-file", conf).await_port(self.ports["glance"])

    def _start_cinder(self, backends: Sections) -> None:
        shared = {**from_guide("cinder.conf")["curve"], "curve_program": PROGRAM, "curve_chap_key": CHAP_KEY,
                  "curve_portal_networks": "127.0.0.0/8"}
        self.conf = conf = self.write("cinder.conf", self._common("cinder"), {
            "DEFAULT": {
                **from_guide("cinder.conf")["DEFAULT"], "enabled_backends": ",".join(backends), "host": "node",
                "state_path": self.home, "api_paste_config": HERE / "paste.ini", "my_ip": "127.0.0.1",
                "resource_query_filters_file": HERE / "filters.json",
                "transport_url": f"rabbit://guest:guest@127.0.0.1:{self.ports['rabbit']}/",
                "osapi_volume_listen": "127.0.0.1", "osapi_volume_listen_port": self.ports["cinder"],
                "osapi_volume_workers": 1, "scheduler_driver_init_wait_time": 1, "backend_stats_polling_interval": 10,
                "service_down_time": 600, "rpc_response_timeout": 120, "default_volume_type": "curve",
                "cinder_internal_tenant_project_id": self.cinder.project, "cinder_internal_tenant_user_id": "admin",
            },
            "cinder_sys_admin": {"helper_command": "privsep-helper"},
            **{name: {**shared, "volume_backend_name": name, **options} for name, options in backends.items()},
        })
        run(*SERVICE, "cinder.cmd.manage", "--config-file", conf, "db", "sync")
        api = self._start("api", *SERVICE, "cinder.cmd.api", "--config-file", conf)
        self._start("scheduler", *SERVICE, "cinder.cmd.scheduler", "--config-file", conf)
        self.volume_service = self._start("volume", *SERVICE, "cinder.cmd.volume", "--config-file", conf, "--debug",
                                          PYTHONPATH=HERE.parent)
        api.await_port(self.ports["cinder"])
        until("the scheduler knows all backends", lambda: all(f"node@{b}#default" in self.pools() for b in backends), 2)
        for name in backends:
            self.cinder.new_type(name, {"volume_backend_name": name, "curve_pool": "default"})
        name, specs = re.search(r"volume type create (glance) (.*)", GUIDE.read_text()).groups()
        self.cinder.new_type(name, dict(spec.split("=") for spec in shlex.split(specs) if spec != "--property"))
        self.cinder.call("PUT", f"os-quota-sets/{self.cinder.project}",
                         json={"quota_set": {"volumes": -1, "snapshots": -1, "gigabytes": -1}})

    def pools(self) -> Sections:
        return {p["name"]: p["capabilities"] for p in self.cinder.get("scheduler-stats/get_pools?detail=true")["pools"]}

"""A client of OpenStack's REST APIs, and of the disks that Cinder attaches."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import requests

from servers import TIMEOUT, until

Fields = dict[str, Any]


class Refused(Exception):
    pass


def connector(host: str) -> Fields:
    return {"host": host, "initiator": f"iqn.2026-11.org.example:{host}", "multipath": True}


def disk_io(connection: Fields, *commands: str, host: str = "one", path: int = 0) -> str:
    """Run commands of qemu-io over iSCSI, and return what it says if one fails."""
    options = (f"driver=iscsi,transport=tcp,portal={connection['target_portals'][path]},lun=0,password-secret=s,"
               f"target={connection['target_iqn']},user={connection['auth_username']},"
               f"initiator-name={connector(host)['initiator']}")
    done = subprocess.run(["qemu-io", "--object", f"secret,id=s,data={connection['auth_password']}",
                           *(f"-c{command}" for command in commands), "--image-opts", options],
                          capture_output=True, text=True, timeout=TIMEOUT)
    return f"{done.returncode}: {done.stdout}{done.stderr}" if done.returncode else ""


@dataclass
class Rest:
    url: str
    token: str
    project: str

    @classmethod
    def log_in(cls, keystone: str, url: str) -> "Rest":
        admin = {"name": "admin", "domain": {"id": "default"}}
        identity = {"methods": ["password"], "password": {"user": {**admin, "password": "admin"}}}
        answer = requests.post(keystone + "/auth/tokens",
                               json={"auth": {"identity": identity, "scope": {"project": admin}}})
        project = answer.json()["token"]["project"]["id"]
        return cls(url.format(project=project), answer.headers["X-Subject-Token"], project)

    def call(self, method: str, path: str, **body: Any) -> Any:
        """Return the answer, or None for a GET of something that does not exist."""
        answer = requests.request(method, f"{self.url}/{path}", **body, timeout=TIMEOUT, headers={
            "X-Service-Token": self.token,  # Cinder leaves some detaches to services such as Nova.
            "X-Auth-Token": self.token, "OpenStack-API-Version": "volume 3.70",
            "Content-Type": "application/octet-stream" if "data" in body else "application/json"})
        if answer.status_code == 404 and method == "GET":
            return None
        if not answer.ok:
            raise Refused(f"{method} {path}: {answer.text}")
        return answer.json() if answer.content and "json" in answer.headers["Content-Type"] else answer.content

    def get(self, path: str) -> Any:
        return self.call("GET", path)

    def post(self, path: str, /, **body: Any) -> Any:
        return self.call("POST", path, json=body)

    def status(self, kind: str, id: str) -> str:
        found = self.get(f"{kind}s/{id}")
        return found[kind]["status"] if found else "gone"

    def settled(self, kind: str, id: str) -> str:
        """Wait until Cinder has stopped working on a thing, and return its status."""
        def final() -> str:
            status = self.status(kind, id)
            return "" if status.endswith("ing") and not status.startswith(("error", "attach")) else status
        return until(f"the {kind} {id} has settled", final)

    def create(self, kind: str, want: str = "available", at: str = "", **fields: Any) -> str:
        id = self.post(at or kind + "s", **{kind: fields})[kind]["id"]
        assert (status := self.settled(kind, id)) == want, f"{id} is {status}"
        return id

    def act(self, volume: str, action: str, want: str = "available", **fields: Any) -> Any:
        answer = self.post(f"volumes/{volume}/action", **{action: fields})
        assert self.settled("volume", volume) == want
        return answer

    def delete(self, kind: str, id: str, want: str = "gone") -> None:
        self.call("DELETE", f"{kind}s/{id}?cascade=true")
        assert self.settled(kind, id) == want

    def new_type(self, name: str, specs: Fields, **qos: object) -> str:
        id = self.post("types", volume_type={"name": name, "extra_specs": specs})["volume_type"]["id"]
        if qos:
            made = self.post("qos-specs", qos_specs={"name": name, **{k: str(v) for k, v in qos.items()}})
            self.get(f"qos-specs/{made['qos_specs']['id']}/associate?vol_type_id={id}")
        return id

    def reserve(self, volume: str) -> str:
        return self.post("attachments", attachment={"volume_uuid": volume})["attachment"]["id"]

    def connect(self, attachment: str, host: str = "one") -> Fields:
        made = self.call("PUT", f"attachments/{attachment}", json={"attachment": {"connector": connector(host)}})
        self.post(f"attachments/{attachment}/action", **{"os-complete": None})
        return made["attachment"]["connection_info"]

    def detach(self, connection: Fields) -> None:
        self.call("DELETE", f"attachments/{connection['attachment_id']}")

    def attach(self, volume: str, host: str = "one") -> Fields:
        made = self.post("attachments", attachment={"volume_uuid": volume, "connector": connector(host)})["attachment"]
        self.post(f"attachments/{made['id']}/action", **{"os-complete": None})
        return made["connection_info"]

    @contextmanager
    def attached(self, volume: str, host: str = "one") -> Iterator[Fields]:
        connection = self.attach(volume, host)
        try:
            yield connection
        finally:
            self.detach(connection)

    def io(self, volume: str, *commands: str) -> None:
        with self.attached(volume) as connection:
            assert not disk_io(connection, *commands)

    def detach_all(self, volume: str) -> None:
        for attachment in self.get(f"attachments?volume_id={volume}")["attachments"]:
            self.call("DELETE", f"attachments/{attachment['id']}")

"""Gives hosts access to volumes: a target for each attached volume, and a CHAP user for each of its hosts."""

import base64
import hashlib
import hmac
import ipaddress
import time
from contextlib import suppress
from typing import Optional

from oslo_log import log

from .gateway import Exists, Failed, Fields, Gateway, Invalid, NotFound

LOG = log.getLogger(__name__)

# A change reaches all gateways within a few seconds, and Cinder gives a detach a minute.
SPREADING_SECONDS = 30


def chap_user(initiator: str) -> str:
    return hashlib.sha256(initiator.encode()).hexdigest()[:20]


class Targets:
    """Calls for one target must not overlap."""

    def __init__(self, gateway: Gateway, key: str, networks: list[str]) -> None:
        self._gateway = gateway
        self._key = key.encode()
        self._networks = [ipaddress.ip_network(network) for network in networks]

    def admit(self, target: str, volume: str, block_size: int, initiator: str) -> Fields:
        """Let a host in, and return what os-brick needs.

        The access entry comes last, and the secret never changes. So a gateway that admits the host also knows the
        unit and the secret, and a crash never leaves a target that is open without CHAP.
        """
        user = chap_user(initiator)
        digest = hmac.digest(self._key, f"{target} {initiator}".encode(), "sha256")
        secret = base64.b64encode(digest[:12], b"._").decode()  # Windows takes at most 16 characters.
        found = self._find(target) or self._gateway.get("target create", target)
        try:
            with suppress(Exists):
                self._gateway.run("lun add", target, volume, lun=0, single_id=True, block_size=block_size)
            self._gateway.run("chap set", target, user=user, initiator=initiator, secret_file="-", stdin=secret)
            self._gateway.run("volume admit", volume, client=initiator)  # A new attachment has nothing cached.
            self._gateway.run("acl add", target, initiator)
            portals = self._ready_portals(target, initiator)
        except Failed:
            if all(entry["initiator"] != initiator for entry in found["access"]):
                with suppress(Failed):
                    self.dismiss(target, initiator)
            raise
        return {
            "target_discovered": False, "logical_block_size": str(block_size), "physical_block_size": "4096",
            "target_portal": portals[0], "target_iqn": target, "target_lun": 0,
            "target_portals": portals, "target_iqns": [target] * len(portals), "target_luns": [0] * len(portals),
            "auth_method": "CHAP", "auth_username": user, "auth_password": secret,
        }

    def dismiss(self, target: str, initiator: Optional[str] = None) -> bool:
        """End the access of a host or of all, and say whether others remain. If not, the target goes."""
        found = self._find(target)
        if not found:
            return False
        hosts = {entry["initiator"] for entry in found["access"]}
        for host in [initiator] if initiator else hosts:
            with suppress(NotFound, Invalid):
                self._gateway.run("acl rm", target, host)
            self._await_refusal(target, host)
        if not initiator or hosts <= {initiator}:
            self._gateway.run("target rm", target, force=True)
            return False
        with suppress(NotFound):
            self._gateway.run("chap rm", target, user=chap_user(initiator))
        return True

    def _await_refusal(self, target: str, initiator: str) -> None:
        """Wait until the other gateways have ended a host's sessions, since another host may get the volume next."""
        deadline = time.monotonic() + SPREADING_SECONDS
        while late := [p["address"] for p in self._gateway.all("target portals", target, initiator) if p["ready"]]:
            if time.monotonic() > deadline:
                raise Failed(data=f"{late} still admit {initiator}: let these gateways reach the MDS, or stop them")
            time.sleep(1)

    def _find(self, target: str) -> Optional[Fields]:
        with suppress(NotFound):
            return self._gateway.get("target info", target)
        return None

    def _ready_portals(self, target: str, initiator: str) -> list[str]:
        portals = [p for p in self._gateway.all("target portals", target, initiator) if self._is_offered(p["address"])]
        ready = [p["address"] for p in portals if p["ready"]]
        others = "; ".join(f"{p['address']}: {p['error']}" for p in portals if not p["ready"])
        if not ready:
            raise Failed(data=f"no iSCSI portal is ready ({others or 'none is offered'}): run a gateway with "
                              "--iscsi-listen at an address that this machine reaches, within curve_portal_networks")
        if others:
            LOG.warning("%s gets fewer paths to %s: %s", initiator, target, others)
        # A host without multipath takes the first, so each target has an order of its own.
        return sorted(ready, key=lambda portal: hashlib.sha256((target + portal).encode()).digest())

    def _is_offered(self, portal: str) -> bool:
        address = ipaddress.ip_address(portal.rpartition(":")[0].strip("[]"))
        return any(address in network for network in self._networks) if self._networks else not address.is_loopback

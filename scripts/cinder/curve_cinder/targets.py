"""Gives hosts access to volumes: a target for each attached volume, and a CHAP user for each of its hosts.

A host has access while it holds an attachment. The target has a note for each attachment, which names its host, or
NOBODY after its detach. A note is a CHAP user whose secret no host is told. Cinder's records lag behind the calls to
the driver, so they decide only two things: an attachment without a record is over, and one without a note belongs to
the host in its record.
"""

import base64
import hashlib
import hmac
import ipaddress
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Optional

from oslo_log import log

from .gateway import Exists, Failed, Fields, Gateway, Invalid, NotFound

LOG = log.getLogger(__name__)

# A change reaches all gateways within a few seconds, and Cinder gives a detach a minute.
SPREADING_SECONDS = 30
NOTE = "attachment-"
# This begins the ID of a host's connection that has no record in Cinder, such as that of a backup.
DIRECT = "direct-"
NOBODY = "iqn.2026-11.io.curve:nobody"

# Initiators by the IDs of attachments.
Hosts = dict[str, str]


def chap_user(initiator: str) -> str:
    return hashlib.sha256(initiator.encode()).hexdigest()[:20]


def admitted_by(target: Fields) -> set[str]:
    return {entry["initiator"] for entry in target["access"]}


class Targets:
    """Calls for one target must not overlap. Their argument `records` reads Cinder's records of its attachments."""

    def __init__(self, gateway: Gateway, key: str, networks: list[str]) -> None:
        self._gateway = gateway
        self._key = key.encode()
        self._networks = [ipaddress.ip_network(network) for network in networks]

    def admit(self, target: str, records: Callable[[], Hosts], attachment: Optional[str], initiator: str,
              volume: str, block_size: int) -> Fields:
        """Give an attachment to a host, and return what os-brick needs.

        The access entry comes last, and the secret never changes. So a gateway that admits the host also knows the
        unit and the secret, and a crash never leaves a target that is open without CHAP.
        """
        user, secret = chap_user(initiator), self._secret(target, initiator)
        attachment = attachment or DIRECT + user
        self.settle(target, records)
        admitted = admitted_by(self._find(target) or self._gateway.get("target create", target))
        holders = records() | self._notes(target)
        former = holders[attachment] if holders.get(attachment) in admitted else NOBODY
        newcomers = {initiator} - admitted
        try:
            # Whatever a host without access seems to hold was detached, though its record may linger.
            for ended in (other for other, host in holders.items() if host in newcomers):
                self._note(target, ended, NOBODY)
            self._note(target, attachment, initiator)
            with suppress(Exists):
                self._gateway.run("lun add", target, volume, lun=0, single_id=True, block_size=block_size)
            self._gateway.run("chap set", target, user=user, initiator=initiator, secret_file="-", stdin=secret)
            self._gateway.run("volume admit", volume, client=initiator)  # A new attachment has nothing cached.
            self._gateway.run("acl add", target, initiator)
            portals = self._ready_portals(target, initiator)
        except Failed:
            with suppress(Failed):
                self._note(target, attachment, former)
                self.settle(target, records, *newcomers)
            raise
        # The attachment may come from another host, or Cinder may have deleted it meanwhile.
        self.settle(target, records, former)
        return {
            "target_discovered": False, "logical_block_size": str(block_size), "physical_block_size": "4096",
            "target_portal": portals[0], "target_iqn": target, "target_lun": 0,
            "target_portals": portals, "target_iqns": [target] * len(portals), "target_luns": [0] * len(portals),
            "auth_method": "CHAP", "auth_username": user, "auth_password": secret,
        }

    def release(self, target: str, records: Callable[[], Hosts], attachment: Optional[str], initiator: str) -> bool:
        """End an attachment, and say whether the target remains.

        Without one, end the host's direct connection. If it has had none, end its attachment if only one can be meant.
        """
        if not self._find(target):
            return False
        recorded, notes = records(), self._notes(target)
        if not attachment:
            attachment = DIRECT + chap_user(initiator)
            possible = [other for other, host in recorded.items() if host in (initiator, "")]
            if attachment not in notes and len(possible) == 1 and recorded[possible[0]]:
                attachment = possible[0]
        if holder := (recorded | notes).get(attachment, ""):
            self._note(target, attachment, NOBODY)
        return self.settle(target, records, initiator, holder, recorded.get(attachment, ""))

    def settle(self, target: str, records: Callable[[], Hosts], *leaving: str) -> bool:
        """Forget the attachments that Cinder has deleted. Dismiss their hosts and those that are leaving, unless they
        hold others. Say whether the target remains."""
        found = self._find(target)
        if not found:
            return False
        recorded, notes = records(), self._notes(target)
        deleted = [other for other in notes if other not in recorded and not other.startswith(DIRECT)]
        holding = {host for other, host in (recorded | notes).items() if other not in deleted}
        idle = {*leaving, *(notes[other] for other in deleted)} - holding - {NOBODY, ""}
        self._dismiss(target, idle)
        if admitted_by(found) <= idle:
            self._gateway.run("target rm", target, force=True)
            return False
        users = [prefix + chap_user(host) for host in idle for prefix in ("", NOTE + DIRECT)]
        for user in users + [NOTE + other for other in deleted]:
            if user in found["users"]:
                self._gateway.run("chap rm", target, user=user)
        return True

    def remove(self, target: str) -> None:
        """End the access of all hosts."""
        if found := self._find(target):
            self._dismiss(target, admitted_by(found))
            self._gateway.run("target rm", target, force=True)

    def _notes(self, target: str) -> Hosts:
        found = self._gateway.get("chap list", target)
        return {user.removeprefix(NOTE): host
                for user, host in zip(found["users"], found["initiators"]) if user.startswith(NOTE)}

    def _note(self, target: str, attachment: str, host: str) -> None:
        user = NOTE + attachment
        self._gateway.run("chap set", target, user=user, initiator=host, secret_file="-",
                          stdin=self._secret(target, user))

    def _secret(self, target: str, owner: str) -> str:
        digest = hmac.digest(self._key, f"{target} {owner}".encode(), "sha256")
        return base64.b64encode(digest[:12], b"._").decode()  # Windows takes at most 16 characters.

    def _dismiss(self, target: str, hosts: set[str]) -> None:
        for host in hosts:
            with suppress(NotFound, Invalid):
                self._gateway.run("acl rm", target, host)
        for host in hosts:
            self._await_refusal(target, host)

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
        # A host's attachments share their paths, so even a read-only one gets no gateway that refuses writes.
        portals = [p for p in self._gateway.all("target portals", target, initiator)
                   if self._is_offered(p["address"]) and not p["read_only"]]
        ready = [p["address"] for p in portals if p["ready"]]
        others = "; ".join(f"{p['address']}: {p['error']}" for p in portals if not p["ready"])
        if not ready:
            raise Failed(data=f"no iSCSI portal is ready ({others or 'none is offered'}): run a gateway with "
                              "--iscsi-listen and without --read-only, at an address that this machine reaches, "
                              "within curve_portal_networks")
        if others:
            LOG.warning("%s gets fewer paths to %s: %s", initiator, target, others)
        # A host without multipath takes the first, so each target has an order of its own.
        return sorted(ready, key=lambda portal: hashlib.sha256((target + portal).encode()).digest())

    def _is_offered(self, portal: str) -> bool:
        address = ipaddress.ip_address(portal.rpartition(":")[0].strip("[]"))
        return any(address in network for network in self._networks) if self._networks else not address.is_loopback

"""Reads what a volume type asks for."""

import re
from typing import Optional

from cinder import exception
from cinder.volume import volume_types

# The QoS specs have the names that Nova and Ceph's driver use. The values are flags and fields of curve-nbd.
LIMITS = {
    "total_iops_sec": "iops", "total_iops_sec_max": "iops_burst",
    "total_bytes_sec": "bps", "total_bytes_sec_max": "bps_burst",
}
NOVA_SPEC = re.compile(r"(read|write|total|size)_(iops|bytes)_sec(_max|_per_gb|_per_gb_min)?")

Limits = dict[str, int]


def limits_of(type_id: Optional[str]) -> Limits:
    """Return all four limits of a volume type, with 0 for none. Refuse a spec that nobody would honour."""
    limits = dict.fromkeys(LIMITS.values(), 0)
    if not type_id:
        return limits
    for key in volume_types.get_volume_type_extra_specs(type_id):
        if key.startswith("curve:"):
            raise exception.InvalidVolumeType(
                reason=f"the extra spec {key!r} is unknown: choose a pool with curve_pool, and limits with QoS specs")
    qos = volume_types.get_volume_type_qos_specs(type_id)["qos_specs"]
    if not qos or qos["consumer"] == "front-end":
        return limits
    for key, value in qos["specs"].items():
        if key in LIMITS and re.fullmatch("[0-9]{1,15}", value):
            limits[LIMITS[key]] = int(value)
        elif key in LIMITS:
            raise exception.InvalidQoSSpecs(reason=f"{key} is {value!r}: give a whole number, or 0 for no limit")
        elif qos["consumer"] != "both" or not NOVA_SPEC.fullmatch(key):
            raise exception.InvalidQoSSpecs(
                reason=f"{key!r} is unknown to curve-nbd: use {', '.join(LIMITS)}, or the consumer front-end")
    for key in "total_iops_sec", "total_bytes_sec":
        if limits[LIMITS[key + "_max"]] and not limits[LIMITS[key]]:
            raise exception.InvalidQoSSpecs(reason=f"{key}_max is a burst above {key}: set that too")
    return limits

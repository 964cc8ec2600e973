"""Reads what a volume type asks for."""

import re
from typing import Optional

from cinder import exception
from cinder.volume import volume_types

# The QoS specs that curve-nbd can enforce, and its flags and fields for them.
RATES = {"total_iops_sec": "iops", "total_bytes_sec": "bps"}
ENDINGS = "", "_max", "_per_gb", "_per_gb_min"
NOVA_SPEC = re.compile(rf"(read|write)_(iops|bytes)_sec({'|'.join(ENDINGS)})|size_iops_sec")

Limits = dict[str, int]


def limits_of(type_id: Optional[str], gib: int) -> Limits:
    """Return all four limits for a volume of a type and a size, with 0 for none."""
    specs = enforced_specs(type_id) if type_id else {}
    limits: Limits = {}
    for key, field in RATES.items():
        rate, burst = specs.get(key, 0), specs.get(key + "_max", 0)
        if key + "_per_gb" in specs:
            # This is how Cinder calculates it for Nova: here _max is the highest rate, and no burst.
            rate = max(specs[key + "_per_gb"] * gib, specs.get(key + "_per_gb_min", 0))
            rate, burst = min(rate, specs.get(key + "_max", rate)), 0
        elif burst and not rate:
            raise exception.InvalidQoSSpecs(reason=f"{key}_max is a burst above {key}: set that too")
        limits |= {field: rate, field + "_burst": burst}
    return limits


def enforced_specs(type_id: str) -> dict[str, int]:
    """Return the QoS specs of a type that are for curve-nbd. Refuse a spec that nobody would honour."""
    for key in volume_types.get_volume_type_extra_specs(type_id):
        if key.startswith("curve:"):
            raise exception.InvalidVolumeType(
                reason=f"the extra spec {key!r} is unknown: choose a pool with curve_pool, and limits with QoS specs")
    qos = volume_types.get_volume_type_qos_specs(type_id)["qos_specs"]
    if not qos or qos["consumer"] == "front-end":
        return {}
    known, specs = [rate + ending for rate in RATES for ending in ENDINGS], {}
    for key, value in qos["specs"].items():
        if key in known and re.fullmatch("[0-9]{1,15}", value):
            specs[key] = int(value)
        elif key in known:
            raise exception.InvalidQoSSpecs(reason=f"{key} is {value!r}: give a whole number, or 0 for no limit")
        elif qos["consumer"] != "both" or not NOVA_SPEC.fullmatch(key):
            raise exception.InvalidQoSSpecs(
                reason=f"curve-nbd cannot enforce {key!r}: use {', '.join(known)}, or the consumer front-end")
    return specs

"""Runs in a guest, and calls os-brick as Nova does: brick.py METHOD, with the file connection.json."""

import json
import sys
from pathlib import Path

from os_brick import privileged
from os_brick.initiator.connectors.iscsi import ISCSIConnector
from oslo_concurrency import lockutils

if __name__ == "__main__":
    lockutils.set_defaults("/run/lock")
    privileged.default.set_client_mode(False)  # This is root already.
    connector = ISCSIConnector(None, use_multipath=True, device_scan_attempts=6)
    connection, device = json.loads(Path("connection.json").read_text()), Path("device.json")
    if sys.argv[1] == "connect":
        device.write_text(json.dumps(connector.connect_volume(connection)))
    elif sys.argv[1] == "extend":
        connector.extend_volume(connection)
    else:
        connector.disconnect_volume(connection, json.loads(device.read_text()))

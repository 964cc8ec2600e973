"""Runs in a guest, and calls os-brick as Nova does: it takes the next step for each line of stdin."""

import json
from pathlib import Path

from os_brick import privileged
from os_brick.initiator.connectors.iscsi import ISCSIConnector
from oslo_concurrency import lockutils

if __name__ == "__main__":
    lockutils.set_defaults("/run/lock")
    privileged.default.set_client_mode(False)  # This is root already.
    connector = ISCSIConnector(None, use_multipath=True, device_scan_attempts=6)
    input()
    connection = json.loads(Path("connection.json").read_text())
    device = connector.connect_volume(connection)
    input(device["multipath_id"] + "\n")
    input(f"{connector.extend_volume(connection)}\n")
    print(connector.disconnect_volume(connection, device))

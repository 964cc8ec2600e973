"""Calls are repeated after cinder-volume has died in them."""

import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from cloud import Cloud
from rest import Refused, Rest, disk_io
from servers import until


def insist(call: Callable[[], object]) -> None:
    def succeeds() -> bool:
        with suppress(Refused):
            call()
            return True
        return False
    until("a call succeeds", succeeds, 3)


def test_fifty_volumes_leave_nothing_through_two_kills(cinder: Rest, cloud: Cloud) -> None:
    def use(volume: str) -> None:
        cinder.detach_all(volume)
        with cinder.attached(volume) as disk:
            assert not disk_io(disk, "write -P 5 0 64k", "read -P 5 0 64k")

    def outcome(volume: str) -> str:
        """Give up on a request two minutes after a restart: OpenStack loses those that a dead service had fetched."""
        began = time.monotonic()
        until(f"{volume} has settled", every=5, holds=lambda: began < restarted < time.monotonic() - 120
              or cinder.status("volume", volume) not in ("creating", "deleting"))
        return cinder.status("volume", volume)

    def life(_: int) -> None:
        status = ""
        while status != "available":  # Cinder sets a volume to error if it has died while creating it.
            volume = cinder.post("volumes", volume={"size": 1})["volume"]["id"]
            if (status := outcome(volume)) == "available":
                insist(lambda: use(volume))
            left = "deleting"
            while left == "deleting":
                cinder.call("DELETE", f"volumes/{volume}?force=true")
                left = outcome(volume)
            assert left == "gone"

    def commands(words: str) -> int:
        return len(re.findall("Running .*" + words.replace(" ", "', '"), service.log.read_text()))

    service, restarted = cloud.volume_service, 0.0
    kills = {words: commands(words) + 10 for words in ("chap set", "volume rm")}
    with ThreadPoolExecutor(50) as pool:
        lives = pool.map(life, range(50))
        for words, count in kills.items():
            until(f"the driver runs {words}", lambda: commands(words) >= count)
            service.kill()
            service.start()
            service.await_log("Driver post RPC initialization completed")
            restarted = time.monotonic()
        list(lives)
    assert not cinder.get("volumes")["volumes"]

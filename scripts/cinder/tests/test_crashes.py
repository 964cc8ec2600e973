"""Calls are repeated after cinder-volume has died in them."""

import re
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

    def life(_: int) -> None:
        status = ""
        while status != "available":  # Cinder sets a volume to error if it has died while creating it.
            volume = cinder.post("volumes", volume={"size": 1})["volume"]["id"]
            if (status := cinder.settled("volume", volume, every=5)) == "available":
                insist(lambda: use(volume))
            cinder.call("DELETE", f"volumes/{volume}")
            assert cinder.settled("volume", volume, every=5) == "gone"

    def commands(words: str) -> int:
        return len(re.findall("Running .*" + words.replace(" ", "', '"), service.log.read_text()))

    service = cloud.volume_service
    kills = {words: commands(words) + 10 for words in ("chap set", "volume rm")}
    with ThreadPoolExecutor(50) as pool:
        lives = pool.map(life, range(50))
        for words, count in kills.items():
            until(f"the driver runs {words}", lambda: commands(words) >= count)
            service.kill()
            service.start()
            service.await_log("Driver post RPC initialization completed")
        list(lives)
    assert not cinder.get("volumes")["volumes"]

"""What Cinder knows about attachments."""

import inspect
import traceback
from typing import Optional

from cinder import context, exception, objects
from cinder.volume.manager import VolumeManager

from .gateway import Fields

# These methods of Cinder's manager call the driver for the attachment in their variable `attachment`.
CONNECT, DISCONNECT, DETACH = "_connection_create", "_connection_terminate", "detach_volume"


def initiator_of(connector: Optional[Fields]) -> str:
    return str((connector or {}).get("initiator", "")).lower()


def current_attachment(caller: str) -> Optional[str]:
    """Return the ID of the attachment for which a method of the manager calls the driver, or None for other callers.

    Cinder passes only the connector, which may be the same for two servers of a host. Without the ID, the repeated
    detach of one server could not be told from the detach of the other.
    """
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        if frame.f_code.co_name == caller and frame.f_globals["__name__"] == VolumeManager.__module__:
            return str(frame.f_locals["attachment"].id)
    return None


def check_callers() -> None:
    """Refuse a release of Cinder in which current_attachment would find nothing."""
    for name in CONNECT, DISCONNECT, DETACH:
        method = getattr(VolumeManager, name, None)
        if not method or "attachment" not in inspect.unwrap(method).__code__.co_varnames:
            raise exception.VolumeDriverException(
                message=f"this Cinder has no attachment in VolumeManager.{name}: install a newer curve_cinder")


def recorded_hosts(volume: objects.Volume) -> dict[str, str]:
    """Map the IDs of a volume's attachments to their initiators. One that is not connected yet has an empty one."""
    # The end of a migration moves attachments from the volume's name_id to its id. This order misses none.
    return {attachment.id: initiator_of(attachment.connector)
            for owner in dict.fromkeys([volume.name_id, volume.id])
            for attachment in objects.VolumeAttachmentList.get_all_by_volume_id(context.get_admin_context(), owner)}

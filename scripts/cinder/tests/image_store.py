"""Runs in a guest, and stores, reads and deletes an image as glance-api does, with the file glance.conf."""

import io
import os
import uuid

from glance_store import multi_backend
from os_brick import privileged
from oslo_config import cfg
from oslo_context.context import RequestContext

if __name__ == "__main__":
    cfg.CONF.register_opt(cfg.DictOpt("enabled_backends"))
    cfg.CONF(["--config-file", "glance.conf"])
    privileged.default.set_client_mode(False)  # This is root already.
    multi_backend.register_store_opts(cfg.CONF)
    multi_backend.create_multi_stores(cfg.CONF)
    image, context = os.urandom(3 << 20), RequestContext(project_id="owner")
    uri = multi_backend.add_with_multihash(cfg.CONF, str(uuid.uuid4()), io.BytesIO(image), len(image), "curve",
                                           "sha256", context=context)[0]
    assert b"".join(multi_backend.get(uri, "curve", context=context)[0]) == image
    multi_backend.delete(uri, "curve", context=context)

"""The driver's options in a backend's section of cinder.conf."""

from oslo_config import cfg

OPTIONS = [
    cfg.StrOpt("curve_chap_key", secret=True,
               help="At least 16 random characters, from which all CHAP secrets are derived."),
    cfg.StrOpt("curve_directory", default="cinder", help="The directory of volumes that this backend keeps to."),
    cfg.StrOpt("curve_control", default="unix:/run/curve-nbd/control.sock", help="The gateway's control socket."),
    cfg.StrOpt("curve_program", default="curve-nbd", help="The path of the program."),
    cfg.ListOpt("curve_portal_networks", default=[], help="Offer hosts only the portals in these networks."),
    cfg.IntOpt("curve_max_clone_depth", default=4, min=0, max=7,
               help="A clone with more sources than this is flattened in the background."),
]

# Settings of curve-nbd: flags of its commands, see `curve-nbd serve --help`, with '_'
# for '-'. Flags and the environment (CURVE_DATA_DIR, ...) come first. After a change:
# systemctl reload curve-nbd

# Volumes in a directory of this machine; with mds, in a cluster instead.
data_dir: /var/lib/curve-nbd
# mds: [10.0.0.1:6700]

# Volumes of a CurveBS cluster instead. data_dir, or mds, then keeps only iSCSI targets
# and access rules.
# curve_conf: /etc/curve/client.conf
# curve_user: alice

# nbd_listen: [unix:/run/curve-nbd/nbd.sock, tcp:127.0.0.1:10809]
# iscsi_listen: [127.0.0.1:3260]
# http_listen: 127.0.0.1:9480
# log_level: info

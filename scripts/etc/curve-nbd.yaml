# Settings of the gateway and of the commands: their flags, see `curve-nbd serve --help`, with '_'
# for '-'. Flags and the environment (CURVE_DATA_DIR, ...) come first. After a change:
# systemctl reload curve-nbd

# Volumes are in a directory of this machine (data_dir) or in a cluster (mds), never both.
# `curve-nbd cluster init` and `cluster join` make this change for you.
data_dir: /var/lib/curve-nbd
# mds: [10.0.0.1:6700]

# Volumes of a CurveBS cluster instead. data_dir, or mds, then keeps only iSCSI targets
# and access rules.
# curve_conf: /etc/curve/client.conf
# curve_user: alice

# On this machine, NBD and the web page admit only root and the groups that are named here.
# nbd_listen: ["unix:/run/curve-nbd/nbd.sock?group=kvm", "tcp:127.0.0.1:10809?group=kvm"]
# page_group: adm
# iscsi_listen: [127.0.0.1:3260]
# nvme_listen: [127.0.0.1:4420]
# http_listen: 127.0.0.1:9480
# log_level: info

# With --join, an empty directory never founds a cluster. Only the Job of the first installation does.
[ -e /data/mds/meta.db ] || echo "This MDS has no metadata, and joins the others. If none has any, see \"The cluster does not start\" in docs/guide/kubernetes.md."
exec curve-nbd mds --data-dir /data/mds --listen "$address:6700" --join "$CURVE_MDS" "$@"

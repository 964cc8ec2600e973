# With --join, an empty directory never founds a cluster. Only the Job of the first installation does.
[ -e /data/mds/meta.db ] || echo "This MDS has no metadata, and joins the others. If none has any, see \"The cluster does not start\" in docs/guide/kubernetes.md."
# A cluster that began with fewer than three nodes gets three replicas. That is refused until the new nodes have joined.
if [ -n "${RAISE_REPLICAS:-}" ]; then
  until curve-nbd pool set default --replicas 3; do sleep 60; done &
fi
exec curve-nbd mds --data-dir /data/mds --listen "$address:6700" --join "$CURVE_MDS" "$@"

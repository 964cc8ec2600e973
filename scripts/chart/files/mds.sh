# Only the founder may begin a cluster. If it has lost its disk, it joins the others instead.
if [ "$NODE" != "$FOUNDER" ] || { [ ! -d /data/mds ] && curve-nbd mds list --timeout 5s >/dev/null 2>&1; }; then
  : >/data/joins
fi
[ ! -e /data/joins ] || set -- --join "$CURVE_MDS" "$@"
exec curve-nbd mds --data-dir /data/mds --listen "$address:6700" "$@"

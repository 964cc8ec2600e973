# Runs on each node of an MDS in turn. It creates the Secrets that are missing, from the authority on the node's disk if
# that has one. The last one founds the cluster, unless any of them has found data: whoever does so creates the Secret
# curve-nbd-founded, and only the one who creates it may found.
store() { # store NAME creates a Secret with the certificates in the directory NAME. 409 means that it exists.
  data=
  for file in "$1"/*.pem; do [ ! -e "$file" ] || data="$data,\"${file##*/}\":\"$(base64 -w0 "$file")\""; done
  echo "{\"metadata\":{\"name\":\"curve-nbd-$1\",\"labels\":{\"app.kubernetes.io/name\":\"curve-nbd\"}},\"data\":{${data#,}}}" |
    api POST json "namespaces/$(cat $account/namespace)/secrets" 409
}

# The store key is in no file on the nodes, so their disks do not open the secrets in the metadata.
mkdir store-key
printf -- '-----%s CURVE STORE KEY-----\n%s\n' BEGIN "$(head -c 32 /dev/urandom | base64)" END '' >store-key/store-key.pem
store store-key >/dev/null

founds=
if [ -e /data/mds/mds/meta.db ] || [ -d /data/chunkserver/chunks ]; then
  store founded >/dev/null
elif [ "$LAST" = true ] && [ "$MAY_FOUND" = true ]; then
  founds=$(store founded)
fi

if [ -e /data/mds/tls/ca-key.pem ]; then
  install -D -m 0600 -t mds /data/mds/tls/ca-*.pem
elif [ -e /secret/ca-key.pem ]; then
  install -D -m 0600 -t mds /secret/*
elif [ "$founds" = 201 ]; then
  curve-nbd cert server unused --role viewer --tls-dir mds # creates the authority
elif [ "$LAST" = true ]; then
  echo "The cluster exists, but neither the Secret curve-nbd-mds nor the first three of cluster.nodes have its authority." \
    "Mount their disks on $CHART_DATA_DIR, and name the nodes in their former order. Keep what is on the disks." >&2
  exit 1
else
  exit 0
fi
store mds >/dev/null
[ "$founds" != 201 ] || curve-nbd mds init --data-dir /data/mds/mds
for role in chunkserver gateway; do
  curve-nbd cert server "kubernetes-$role" --role $role --tls-dir mds --to $role
  store $role >/dev/null
done

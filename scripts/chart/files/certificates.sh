# Creates the Secrets that are missing. The authority comes first, so that a second attempt finds it in /secret.
set -eu
cd /tmp
account=/var/run/secrets/kubernetes.io/serviceaccount
host=$KUBERNETES_SERVICE_HOST
case $host in *:*) host=[$host] ;; esac
echo "Authorization: Bearer $(cat $account/token)" >header

store() { # store ROLE ALSO_GOOD: 409 means that the Secret exists
  data=
  for file in "$1"/*.pem; do data="$data,\"${file##*/}\":\"$(base64 -w0 "$file")\""; done
  status=$(echo "{\"metadata\":{\"name\":\"curve-nbd-$1\",\"labels\":{\"app.kubernetes.io/name\":\"curve-nbd\"}},\"data\":{${data#,}}}" |
    curl -sS -m 60 --cacert $account/ca.crt -H @header --json @- -o answer -w '%{http_code}' \
      "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(cat $account/namespace)/secrets")
  [ "$status" = 201 ] || [ "$status" = "$2" ] || { cat answer; exit 1; }
}

if [ -e /secret/ca-key.pem ]; then
  install -D -m 0600 -t mds /secret/*
else
  curve-nbd cert server unused --role viewer --tls-dir mds # creates the authority
  store mds none
fi
for role in chunkserver gateway; do
  curve-nbd cert server "kubernetes-$role" --role $role --tls-dir mds --to $role
  store $role 409
done

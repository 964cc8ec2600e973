set -eu
cd /tmp
account=/var/run/secrets/kubernetes.io/serviceaccount
host=$KUBERNETES_SERVICE_HOST
case $host in *:*) host=[$host] ;; esac
echo "Authorization: Bearer $(cat $account/token)" >header

api() { # api METHOD TYPE PATH ALSO_GOOD sends its input, and prints the status. It fails unless that is 2xx or ALSO_GOOD.
  status=$(curl -sS -m 60 --cacert $account/ca.crt -H @header -X "$1" -H "Content-Type: application/$2" --data-binary @- -o answer \
    -w '%{http_code}' "https://$host:$KUBERNETES_SERVICE_PORT/api/v1/$3") || exit 1
  case $status in 2?? | "$4") echo "$status" ;; *) cat answer >&2; exit 1 ;; esac
}

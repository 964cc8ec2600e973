#!/usr/bin/env bash
# Serves ./data with two demo volumes until Ctrl-C. `make run` builds before. Other addresses:
#
#   CURVE_NBD_LISTEN=tcp:127.0.0.1:10810 CURVE_HTTP_LISTEN=127.0.0.1:9481 CURVE_ISCSI_LISTEN=127.0.0.1:3261 make run
set -euo pipefail
cd "$(dirname "$0")/.."

bin=$PWD/bin/curve-nbd
nbd=127.0.0.1:10809 http=127.0.0.1:9480 iscsi=127.0.0.1:3260 target=iqn.2027-01.io.curve:demo # those of README.md
export CURVE_NBD_LISTEN=${CURVE_NBD_LISTEN:-tcp:$nbd} CURVE_HTTP_LISTEN=${CURVE_HTTP_LISTEN:-$http}
# Many machines run another iSCSI target. Then the gateway picks a free port: 0CBC is 3260, and 0A a listener.
if grep -qsE ':0CBC [0:]+ 0A ' /proc/net/tcp{,6}; then : "${CURVE_ISCSI_LISTEN:=127.0.0.1:0}"; fi
export CURVE_ISCSI_LISTEN=${CURVE_ISCSI_LISTEN:-$iscsi}

# status prints nothing without a gateway. Its exit code would also tell of trouble that does not keep one from serving.
status() { "$bin" status -o json 2>/dev/null || true; }

# Commands find this gateway by themselves, unless they would find another one.
also=
if [[ -z ${CURVE_CONTROL:-} && -n $(status) ]]; then
  export CURVE_CONTROL=unix:$PWD/data/control.sock
  also="export CURVE_CONTROL=$(printf %q "$CURVE_CONTROL")  # as another gateway runs"$'\n'
fi

"$bin" serve --data-dir ./data &
gateway=$!
# Ctrl-C reaches the gateway too, which drains; this script waits for that.
trap 'kill -TERM "$gateway" 2>/dev/null || true' TERM
trap : INT

until [[ $(status) =~ \"pid\":\ $gateway,.*\"iscsi\ (tcp:)?([^\"]+)\" ]]; do
  kill -0 "$gateway" 2>/dev/null || { wait "$gateway"; exit; }
  sleep 0.1
done
portal=${BASH_REMATCH[2]}

# ensure runs a command, for which it is no failure that its result exists already (exit code 5).
ensure() { said=$("$bin" "$@" 2>&1) || [[ $? -eq 5 ]] || echo "$said" >&2; }
ensure volume create demo --size 1G
ensure volume create demo-lun --size 1G
ensure target create $target
ensure lun add $target demo-lun
ensure acl add $target any

# What README.md says to try, with the directory and the addresses as they are.
try=$(sed -n '/^export PATH/,/^```$/{/^```$/q; p}' README.md)
dir=$(printf %q "$PWD")
try=${try//'$PWD'/"$dir"}
try=${try//$nbd/"${CURVE_NBD_LISTEN#tcp:}"}
try=${try//$http/"$CURVE_HTTP_LISTEN"}
try=${try//$iscsi/"$portal"}
printf '\nThe gateway serves the volume demo over NBD, and demo-lun over iSCSI. Try, in another terminal:\n\n%s\n\n' "$also$try"
echo "Its web page is at http://$CURVE_HTTP_LISTEN/"
echo "On this machine, NBD and the page admit only you and root. The demo target admits every local user."
echo 'Ctrl-C stops it; ./data keeps the volumes.'

# wait returns early for every signal that is trapped.
code=0
while kill -0 "$gateway" 2>/dev/null; do
  code=0
  wait "$gateway" || code=$?
done
exit "$code"

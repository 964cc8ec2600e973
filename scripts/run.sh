#!/usr/bin/env bash
# Serves ./data with a demo volume until Ctrl-C. `make run` builds before. Other addresses:
#
#   CURVE_NBD_LISTEN=tcp:127.0.0.1:10810 CURVE_HTTP_LISTEN=127.0.0.1:9481 make run
set -euo pipefail
cd "$(dirname "$0")/.."

bin=$PWD/bin/curve-nbd
nbd=127.0.0.1:10809 http=127.0.0.1:9480 # those of README.md
export CURVE_NBD_LISTEN=${CURVE_NBD_LISTEN:-tcp:$nbd} CURVE_HTTP_LISTEN=${CURVE_HTTP_LISTEN:-$http}

# Commands find this gateway by themselves, unless they would find another one.
also=
if [[ -z ${CURVE_CONTROL:-} ]] && "$bin" status >/dev/null 2>&1; then
  export CURVE_CONTROL=unix:$PWD/data/control.sock
  also="export CURVE_CONTROL=$(printf %q "$CURVE_CONTROL")  # as another gateway runs"$'\n'
fi

"$bin" serve --data-dir ./data &
gateway=$!
# Ctrl-C reaches the gateway too, which drains; this script waits for that.
trap 'kill -TERM "$gateway" 2>/dev/null || true' TERM
trap : INT

until "$bin" health >/dev/null 2>&1; do
  kill -0 "$gateway" 2>/dev/null || { wait "$gateway"; exit; }
  sleep 0.1
done
if ! "$bin" volume info demo >/dev/null 2>&1; then
  "$bin" volume create demo --size 1G >/dev/null
fi

# What README.md says to try, with the directory and the addresses as they are.
try=$(sed -n '/^export PATH/,/^```$/{/^```$/q; p}' README.md)
dir=$(printf %q "$PWD")
try=${try//'$PWD'/"$dir"}
try=${try//$nbd/"${CURVE_NBD_LISTEN#tcp:}"}
try=${try//$http/"$CURVE_HTTP_LISTEN"}
printf '\nThe gateway serves volume demo. Try, in another terminal:\n\n%s\n\n' "$also$try"
echo "Its web page is at http://$CURVE_HTTP_LISTEN/"
echo 'Ctrl-C stops it; ./data keeps the volume.'

# wait returns early for every signal that is trapped.
code=0
while kill -0 "$gateway" 2>/dev/null; do
  code=0
  wait "$gateway" || code=$?
done
exit "$code"

#!/usr/bin/env bash
# The long form of the kernel tests: two to four hours of /dev/nbdX, iSCSI and systemd in guests
# with a real Linux kernel. `make test-all` has the short form of the same tests.
#
#   PARTS   narrows it down to some of: devices systemd machines qemu failover
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/testenv.sh
export CURVE_REQUIRE_TOOLS=1
build_program
find_tests planted testkit/tier

log=$(mktemp)
trap 'rm -f "$log"' EXIT
start=$SECONDS status=0
run() { # run COMMAND...: go on after a failure, the rest may still say something
  "$@" 2>&1 | tee -a "$log" | { grep --line-buffered -vE '^ *=== (RUN|PAUSE|CONT|NAME)' || true; } || status=$?
}
for part in ${PARTS:-devices systemd machines qemu failover}; do
  export CURVE_TIER=$part
  case $part in
    devices) run scripts/e2e-kernel.sh -t 7200 ;;
    systemd | machines | qemu | failover) run go test -tags planted -vet=off -count=1 -v -p 1 -timeout 180m "${programs[@]}" "${units[@]}" ;;
    *) echo "unknown part $part: use devices, systemd, machines, qemu or failover" >&2 && exit 2 ;;
  esac
done

scripts/summary.sh "make test-kernel${PARTS:+ PARTS='$PARTS'}" "$status" $((SECONDS - start)) "$log"

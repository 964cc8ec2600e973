#!/usr/bin/env bash
# The long form of the kernel tests: two to four hours of /dev/nbdX, iSCSI and systemd in guests
# with a real Linux kernel. `make test-all` has the short form of the same tests.
#
#   PARTS   narrows it down to some of: devices systemd machines qemu failover
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin" CURVE_REQUIRE_TOOLS=1 CURVE_KERNEL_LONG=1

log=$(mktemp)
trap 'rm -f "$log"' EXIT
start=$SECONDS status=0
run() { # run COMMAND...: go on after a failure, the rest may still say something
  "$@" 2>&1 | tee -a "$log" | { grep --line-buffered -vE '^ *=== (RUN|PAUSE|CONT|NAME)' || true; } || status=$?
}
for part in ${PARTS:-devices systemd machines qemu failover}; do
  case $part in
    devices) run scripts/e2e-kernel.sh -t 7200 ;;
    systemd) run go test -count=1 -v -timeout 60m -run '^(TestSystemd|TestDatabaseSnapshots)$' ./cmd/curve-nbd/kerneltest ;;
    machines) run go test -count=1 -v -timeout 180m -run '^TestMachines' ./cmd/curve-nbd/kerneltest ;;
    qemu) run go test -count=1 -v -timeout 60m -run '^(TestQemuBootsFromAUnit|TestQemuBootsFromAUnitOnCurveBS|TestVirtualMachineMovesBetweenHosts|TestGuestWithARarelyWrittenDiskMigratesTenTimes|TestVhostGuestOfLibvirtOutlivesItsGatewayAndMigrates)$' ./cmd/curve-nbd/e2e ;;
    failover) run go test -count=1 -v -timeout 60m -run '^TestGatewayFailoverOver' ./cmd/curve-nbd/e2e ;;
    *) echo "unknown part $part: use devices, systemd, machines, qemu or failover" >&2 && exit 2 ;;
  esac
done

scripts/summary.sh "make test-kernel${PARTS:+ PARTS='$PARTS'}" "$status" $((SECONDS - start)) "$log"

#!/usr/bin/env bash
# The long form of the kernel tests: two hours of /dev/nbdX, iSCSI and systemd in guests
# with a real Linux kernel. `make test-all` has the short form of the same tests.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin" CURVE_REQUIRE_TOOLS=1 CURVE_KERNEL_LONG=1

log=$(mktemp)
trap 'rm -f "$log"' EXIT
start=$SECONDS status=0
run() { # run COMMAND...: go on after a failure, the rest may still say something
  "$@" 2>&1 | tee -a "$log" | { grep --line-buffered -vE '^ *=== (RUN|PAUSE|CONT|NAME)' || true; } || status=$?
}
run scripts/e2e-kernel.sh -t 7200
run go test -count=1 -v -timeout 60m -run '^(TestSystemd|TestDatabaseSnapshots)$' ./cmd/curve-nbd/kerneltest
run go test -count=1 -v -timeout 120m -run '^TestMachines' ./cmd/curve-nbd/kerneltest
run go test -count=1 -v -timeout 30m -run '^(TestQemuBootsFromAUnit|TestQemuBootsFromAUnitOnCurveBS|TestVirtualMachineMovesBetweenHosts|TestVhostGuestOfLibvirtOutlivesItsGatewayAndMigrates)$' ./cmd/curve-nbd/e2e
run go test -count=1 -v -timeout 60m -run '^TestGatewayFailoverOver' ./cmd/curve-nbd/e2e

scripts/summary.sh "make test-kernel" "$status" $((SECONDS - start)) "$log"

#!/usr/bin/env bash
# Runs the tests, and ends with a summary that has the lines that failed.
#
#   scripts/test.sh        `make test`: the short form of the unit tests and simulations, the
#                          tests of the main job with real clients, and one guest boot
#   scripts/test.sh all    `make test-all`: every test, and the race detector
#
# PACKAGES narrows it down. A result whose code, files and variables have not changed comes
# from Go's cache: `go clean -testcache` has all tests run again.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/tracked.sh
# The tools were installed: a test that misses one fails rather than skips.
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin" CURVE_REQUIRE_TOOLS=1
# As the program is built for a package. Only the race detector needs cgo: everything is compiled for
# these two, and for no third.
export CGO_ENABLED=0
# Without -trimpath a fresh clone compiles everything again. The tag builds the planted bugs and the simulation.
export GOFLAGS="${GOFLAGS:-} -trimpath -tags=planted"
# Hundreds of servers that sync all the time would mostly wait for the disk. The long forms
# (make test-faults) use it.
if [[ -z ${TMPDIR:-} && $(df --output=avail -BG /dev/shm 2>/dev/null | tail -n 1 | tr -dc 0-9) -ge 8 ]]; then
  export TMPDIR=/dev/shm
fi
read -ra packages <<<"${PACKAGES:-$(tracked_packages | paste -sd' ')}"

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
start=$SECONDS

# main_job are the tests of the whole program that `make test` runs.
main_job=(
  TestLifeOfAVolume TestLifeOfATarget TestLifeOfASubsystem TestLifeOfAPool TestNBDAndISCSIShareAVolume TestQemuUsesAUnit TestQemuUsesAVolumeOfACluster
  TestReadmeQuickStartWorksAsItStands TestFlushedBlocksSurviveKill9 TestTermFinishesAndKeepsWhatIsInFlight
  TestVolumeOutlivesEveryServer TestClusterLetsInItsOwn TestImagesComeBackAsTheyWere TestBackupOutlivesItsCluster
  TestStoresOfReleasesOpen TestStoresOfReleasesHaveEveryFormat TestKernel
  TestCurveBSImportKeepsItsHolesWhenEachChunkIsWritten TestCurveBSVolumeThatCannotBeServedCostsOnlyItself
  TestCSISnapshotsAndClonesOnCurveBS TestKernelRunsExt4OnAVhostDisk TestVhostSocketsReturnAfterARestart TestReplaceKeepsLocalNBDClients
)

# find_simulations names the tests of a directory that are too slow with the race detector: those that
# take fewer steps with it (testkit.Steps), and those in files that are left out of such a build.
find_simulations() {
  awk 'FNR == 1 { test = ""; whole = 0 }
    /^\/\/go:build .*!race$/ { whole = 1 }
    /^func / { test = "" }
    /^func Test/ { test = substr($2, 1, index($2, "(") - 1) }
    test != "" && (whole || /testkit\.Steps\(/) { print test; test = "" }' "$1"/*_test.go 2>/dev/null || true
}

units=() programs=() simulated=() simulations=()
while read -r package dir; do
  case "$package" in
    */e2e | */kerneltest) programs+=("$package") ;;
    *) units+=("$package") ;;
  esac
  mapfile -t tests < <(find_simulations "$dir")
  if [[ ${#tests[@]} -gt 0 ]]; then simulated+=("$package") simulations+=("${tests[@]}"); fi
done < <(go list -f '{{.ImportPath}} {{.Dir}}' "${packages[@]}")

any_of() { local IFS='|'; echo "^($*)$"; }

status=0
run() { # run LOG FLAG... PACKAGE...: does nothing without a package
  [[ ${*: -1} == */* ]] || return 0
  go test -v -vet=off -timeout "${TEST_TIMEOUT:-40m}" "${@:2}" 2>&1 | tee "$logs/$1" |
    { grep --line-buffered -E '^(ok|FAIL)[[:space:]]+[^[:space:]]|^panic:' || true; } || status=$?
}

# The stages run one after the other: servers in real time must not compete with tests that only compute.
if [[ ${1:-} == all ]]; then
  CGO_ENABLED=1 run units -race -p 3 "${units[@]}"
  run simulations -run "$(any_of "${simulations[@]}")" "${simulated[@]}"
  # One package at a time: beside four emulated guests, the servers and proxies of a fault test get too little CPU time to keep a leader.
  run programs -p 1 -parallel 4 "${programs[@]}"
  if [[ -z ${PACKAGES:-} ]]; then cd scripts/image && run image ./... && cd ../..; fi # a module of its own
else
  run units -short -p 4 "${units[@]}"
  run programs -short -parallel 3 -run "$(any_of "${main_job[@]}")" "${programs[@]}"
fi

scripts/summary.sh -l 10 "make test${1:+-$1}" "$status" $((SECONDS - start)) "$logs"/*

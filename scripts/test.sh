#!/usr/bin/env bash
# Runs the tests, and ends with a summary that has the lines that failed.
#
#   scripts/test.sh        `make test`: the short form of the unit tests and simulations, the
#                          tests of the main job with real clients, and two guest boots
#   scripts/test.sh all    `make test-all`: every test, and the race detector
#
# Tests declare their tier and their needs themselves: see testkit/tier and testkit/need.
# PACKAGES narrows it down. A result whose code, files and variables have not changed comes
# from Go's cache: `go clean -testcache` has all tests run again.
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/testenv.sh
# Hundreds of servers that sync all the time would mostly wait for the disk.
# The end-to-end tests of `make test-all` hold about 11 GiB, and more if the large ones happen to run together.
if [[ ${1:-} == all ]]; then files_in_memory 16; else files_in_memory 8; fi

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
start=$SECONDS
build_program

status=0
run() { # run LOG FLAG... PACKAGE...: does nothing without a package
  [[ ${*: -1} == */* ]] || return 0
  go test -v -vet=off -timeout "${TEST_TIMEOUT:-40m}" "${@:2}" 2>&1 | tee "$logs/$1" |
    { grep --line-buffered -E '^(ok|FAIL)[[:space:]]+[^[:space:]]|^panic:' || true; } || status=$?
}

# The stages run one after the other: servers in real time must not compete with tests that only compute.
if [[ ${1:-} == all ]]; then
  export CURVE_REQUIRE_TOOLS=1
  : "${TEST_TIMEOUT:=2h}" # This is for one package. On two busy cores, the simulations of the cluster take over half an hour.
  find_tests planted
  # The cells of the guarantees share clusters that run in real time. Beside two simulations, those lose their leaders.
  mapfile -t real_time < <(printf '%s\n' "${units[@]}" | grep /testkit/guarantees$)
  mapfile -t units < <(printf '%s\n' "${units[@]}" | grep -v /testkit/guarantees$)
  CGO_ENABLED=1 run units -tags planted -race -p 3 "${units[@]}"
  CGO_ENABLED=1 run guarantees -tags planted -race "${real_time[@]}"
  # With the race detector, simulations take fewer steps or are not built at all.
  run simulations -tags planted -p 3 "${units[@]}"
  # One package at a time: beside four emulated guests, the servers and proxies of a fault test get too little CPU time to keep a leader.
  run programs -tags planted -p 1 -parallel 4 "${programs[@]}"
  run guarantees-without-race -tags planted "${real_time[@]}"
  if [[ -z ${PACKAGES:-} ]]; then cd scripts/image && run image ./... && cd ../..; fi # a module of its own
else
  # The tag quick leaves out the files that only other tiers need.
  find_tests planted,quick
  # The longest packages go first, and those that mostly wait. At the end, they would leave the processors idle.
  early=() late=()
  for package in "${units[@]}"; do
    case $package in
      */testkit/simcluster | */testkit/guarantees | */iscsi/target | */gateway/control | */nbd) early=("$package" "${early[@]}") ;;
      *) late=("$package" "${late[@]}") ;;
    esac
  done
  GOGC=400 GOMEMLIMIT=1GiB run units -tags planted,quick -short -p 4 "${early[@]}" "${late[@]}"
  run programs -tags planted,quick -short -parallel 4 "${programs[@]}"
fi

scripts/summary.sh -l 10 "make test${1:+-$1}" "$status" $((SECONDS - start)) "$logs"/*

#!/usr/bin/env bash
# The long form of the fault tests: servers are killed, stopped, cut off and restarted under a load
# that checks all it reads, and the stalls are judged. `make test-all` has the short form of the same tests.
#
#   RUN                  narrows it down (go test -run)
#   CURVE_FAULTS_SCALE   multiplies trials and outages in e2e: 5 is a soak test of two hours
#   TMPDIR               is where the servers keep their data: /dev/shm if that has 18 GiB free
set -euo pipefail
cd "$(dirname "$0")/.."
source scripts/testenv.sh
export CURVE_REQUIRE_TOOLS=1 CURVE_TIER=faults
# The bounds on stalls are for the program. A disk that all servers share may stand still for longer by itself.
# The test that moves a volume between two pools needs the most space, about 17 GiB.
files_in_memory 18
build_program
find_tests planted testkit/tier

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
start=$SECONDS status=0

run() { # run LOG PACKAGE...
  [[ $# -gt 1 ]] || return 0
  go test -tags planted -v -vet=off -count=1 -p 2 -parallel 4 -timeout "${FAULTS_TIMEOUT:-$((${CURVE_FAULTS_SCALE:-1} * 120))m}" \
    ${RUN:+-run "$RUN"} "${@:2}" 2>&1 | tee "$logs/$1" |
    { grep --line-buffered -vE '^ *=== (RUN|PAUSE|CONT|NAME)' || true; } || status=$?
}

# Whole clusters have the machine for themselves. Tests that judge stalls run alone; the others are parallel.
run programs "${programs[@]}"
run units "${units[@]}"

scripts/summary.sh "make test-faults" "$status" $((SECONDS - start)) "$logs"/*

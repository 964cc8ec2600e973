#!/usr/bin/env bash
# The long form of the fault tests: servers are killed, stopped, cut off and restarted under a load
# that checks all it reads, and the stalls are judged. `make test-all` has the short form of the same tests.
#
#   RUN                  narrows it down (go test -run)
#   CURVE_FAULTS_SCALE   multiplies trials and outages in e2e: 5 is a soak test of two hours
#   TMPDIR               is where the servers keep their data: /dev/shm if that has 8 GiB free
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin" CURVE_REQUIRE_TOOLS=1 CURVE_FAULTS_LONG=1
# Stalls and memory are judged: the program is built as it is for a package.
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -trimpath -tags=planted"
# The bounds on stalls are for the program. A disk that all servers share may stand still for longer by itself.
if [[ -z ${TMPDIR:-} && $(df --output=avail -BG /dev/shm 2>/dev/null | tail -n 1 | tr -dc 0-9) -ge 8 ]]; then
  export TMPDIR=/dev/shm
fi

# long_tests names the tests of some directories that have a long form: all tests in files named
# faults_*, and the tests that ask which form is running.
long_tests() {
  find "$@" -maxdepth 1 -name '*_test.go' -print0 | xargs -0 awk '
    /^func / { test = "" }
    /^func Test/ { test = substr($2, 1, index($2, "(") - 1) }
    test != "" && (FILENAME ~ /\/faults_/ || /CURVE_FAULTS_LONG|longFaults|[iI]n(Short)?Form|scaled\(/) { print test; test = "" }'
}

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT
start=$SECONDS status=0

run() { # run LOG DIRECTORY...
  local tests
  tests=$(long_tests "${@:2}" | paste -sd '|')
  go test -v -vet=off -count=1 -p 2 -parallel 4 -timeout "${FAULTS_TIMEOUT:-$((${CURVE_FAULTS_SCALE:-1} * 120))m}" \
    -run "${RUN:-^($tests)$}" "${@:2}" 2>&1 | tee "$logs/$1" |
    { grep --line-buffered -vE '^ *=== (RUN|PAUSE|CONT|NAME)' || true; } || status=$?
}

# Whole clusters have the machine for themselves. Tests that judge stalls run alone; the others are parallel.
run programs ./cmd/curve-nbd/e2e
mapfile -t units < <(grep -rl --include='*_test.go' --exclude-dir=e2e CURVE_FAULTS_LONG . | xargs -rn1 dirname | sort -ru)
run units "${units[@]}"

scripts/summary.sh "make test-faults" "$status" $((SECONDS - start)) "$logs"/*

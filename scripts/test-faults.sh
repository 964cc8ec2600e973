#!/usr/bin/env bash
# The long form of the fault tests: servers killed, stopped, cut off and restarted
# under load that checks all it reads, for two hours or so. `make test-all` has the short
# form of the same tests. RUN narrows it down (go test -run), FAULTS_TIMEOUT bounds
# it.
set -euo pipefail
cd "$(dirname "$0")/.."
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin" CURVE_REQUIRE_TOOLS=1 CURVE_FAULTS_LONG=1
# Stalls and memory are judged: the program is built as it is for a package.
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -trimpath"

# Those packages whose tests have a long form. Backwards, so that the figures of whole clusters come early.
mapfile -t packages < <(grep -rl --include='*_test.go' CURVE_FAULTS_LONG . | xargs -rn1 dirname | sort -ru)
if [[ ${#packages[@]} -eq 0 ]]; then
  echo "test-faults.sh: no test has a long form" >&2
  exit 1
fi

log=$(mktemp)
trap 'rm -f "$log"' EXIT
start=$SECONDS status=0
# One package at a time: each loads the machine for itself. Tests that judge stalls run alone; the others are parallel.
go test -tags planted -v -count=1 -p 1 -parallel 4 -timeout "${FAULTS_TIMEOUT:-3h}" -run "${RUN:-.}" "${packages[@]}" 2>&1 |
  tee "$log" | { grep --line-buffered -vE '^ *=== (RUN|PAUSE|CONT|NAME)' || true; } || status=$?

scripts/summary.sh "make test-faults" "$status" $((SECONDS - start)) "$log"

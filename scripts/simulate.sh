#!/usr/bin/env bash
# A campaign of the cluster simulation. It prints the seeds that fail, and how many seeds reached each marked path.
#
#   FOR      how long it runs, such as 10m; the default, unless SEEDS is set
#   SEEDS    how many seeds it runs at most
#   FIRST    the first seed, 1 by default
#   WORKERS  how many seeds run at once, one for each processor by default
#   LOGS     gets the log of each seed that fails, bin/simulation by default
#
# Arguments go to the test: see testkit/simcluster/campaign_test.go.
set -euo pipefail
cd "$(dirname "$0")/.."
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -trimpath -gcflags=all=-dwarf=false -tags=planted"
[[ -n ${FOR:-}${SEEDS:-} ]] || FOR=10m
logs=${LOGS:-bin/simulation}
mkdir -p "$logs"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
go test -c -o "$work/simcluster.test" ./testkit/simcluster
# The metadata files of the MDS are real, and their syncs would take most of the time on a disk.
if [[ -z ${TMPDIR:-} && -w /dev/shm ]]; then
  export TMPDIR=/dev/shm
fi
"$work/simcluster.test" -test.run '^TestClusterSurvivesFaults$' -test.timeout 0 -for "${FOR:-0}" -seeds "${SEEDS:-0}" \
  -first "${FIRST:-1}" -workers "${WORKERS:-$(nproc)}" -logs "$logs" "$@"

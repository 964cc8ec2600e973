#!/usr/bin/env bash
# Says what a run of tests came to: what failed with all that it said, a table of the
# tests that took long or failed, what was skipped or left out and why, then the failures once more
# in brief, the count and the verdict. Who sees only the end of a long log sees the reason too. The
# exit code is STATUS, or 1 if a test failed.
#
#   scripts/summary.sh [-l LONG] NAME STATUS SECONDS LOG...
#
# Each LOG is what one `go test -v` printed. LONG is in seconds, 1 if not given.
set -euo pipefail
long=1
while getopts l: flag; do long=$OPTARG; done
shift $((OPTIND - 1))
name=$1 status=$2 seconds=$3
shift 3

results=$(sed -nE 's/^ *--- (PASS|FAIL|SKIP): ([^ ]+) \(([0-9.]+)s\).*/\3 \1 \2/p' "$@" | sort -rn)
count() { awk -v result="$1" '$2 == result' <<<"$results" | wc -l; }
failed=$(count FAIL)

# Tests run side by side: "=== NAME" and the like say whose lines follow.
failures=$(for log in "$@"; do
  awk '
    FNR == NR { if ($1 == "---" && $2 == "FAIL:") failed[$3] = 1; next }
    $1 == "===" { test = $3; build = 0; next }
    $1 == "---" { test = ""; next }
    /^panic:|^fatal error:/ { panic = 1 }
    /^(ok|FAIL|PASS)($|[[:space:]])/ { test = "" }
    /^# [^ ]+\// { build = 1 }
    /^(ok|FAIL|PASS)/ { build = 0 }
    panic || build || /^FAIL[[:space:]]+[^[:space:]]/ { print; next }
    test in failed { if (test != last) print "\n--- " test; last = test; print }
  ' "$log" "$log"
done)
echo "$failures"

echo
awk -v long="$long" 'BEGIN { printf "%9s  %-6s  %s\n", "SECONDS", "RESULT", "TEST" }
  $1 >= long || $2 == "FAIL" { printf "%9.1f  %-6s  %s\n", $1, $2, $3 }' <<<"$results"
echo
# The reason for a skip is the last line that the test has logged. Package testkit/need marks its own.
skips=$(awk '
  $1 == "===" { test = $3; if ($2 == "RUN") said[test] = "no reason given" }
  $1 ~ /\.go:[0-9]+:$/ { said[test] = substr($0, index($0, ": ") + 2) }
  $1 == "---" && $2 == "SKIP:" { print $3, said[$3] }' "$@")
by_reason() { # by_reason TITLE: a line for each reason, with its first tests
  awk -v title="$1" 'NF {
      why = substr($0, length($1) + 2, 300)
      if (!(why in count)) order[++n] = why
      if (++count[why] <= 4) tests[why] = tests[why] " " (count[why] < 4 ? $1 : "...")
    }
    END {
      if (n) print title
      for (i = 1; i <= n; i++) printf "%9d  %s:%s\n", count[order[i]], order[i], tests[order[i]]
      if (n) print ""
    }'
}
sed '/ LEFT OUT: /d' <<<"$skips" | by_reason "Skipped, because another target runs them or they do not apply:"
sed -n 's/ LEFT OUT: / /p' <<<"$skips" | by_reason "Left out, because this machine cannot run them:"
left_out=$(grep -c ' LEFT OUT: ' <<<"$skips" || true)
# Of each failure the first lines and the last ones, which have the cause.
awk 'function brief(  i) {
    for (i = 1; i <= n; i++) if (i <= 12 || i > n - 12) print substr(said[i], 1, 600)
    n = 0
  }
  /^ *$/ { next }
  /^(--- |panic:|fatal error:|# )/ { brief() }
  { said[++n] = $0 }
  END { brief() }' <<<"$failures"
echo "$name: $(count PASS) tests passed, $failed failed, $(($(count SKIP) - left_out)) skipped, $left_out left out; $seconds s"
if [[ $status -ne 0 || $failed -gt 0 ]]; then
  echo "$name: FAILED"
  exit $((status > 0 ? status : 1))
fi
echo "$name: PASSED"

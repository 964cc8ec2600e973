#!/usr/bin/env bash
# What a commit must pass besides its tests. Runs every check, then fails if one
# did.
set -uo pipefail
cd "$(dirname "$0")/.."
source scripts/testenv.sh

failed=0
step() { # step NAME COMMAND...: run it, say how it went
  local name=$1 out
  shift
  if out=$("$@" 2>&1); then
    echo "ok    $name"
  else
    echo "FAIL  $name"
    [[ -n $out ]] && printf '%s\n' "$out" | sed 's/^/      /'
    failed=1
  fi
}

formatted() {
  local bad
  bad=$(tracked_files '*.go' | xargs -d '\n' gofmt -l) || return
  [[ -z $bad ]] || { echo "run gofmt -w on:"; echo "$bad"; return 1; }
}

parsed() { # bash -n looks at one file only
  local script bad=0
  for script in $(tracked_files 'scripts/*.sh' 'scripts/debian/p*' 'scripts/rpm/*' 'scripts/kernel/init*' .ci/run); do
    bash -n "$script" || bad=1
  done
  return $bad
}

tidy() { # an overlay hides the imports of untracked files
  local hidden=
  if in_checkout; then
    hidden=$(git -c core.quotePath=false ls-files --others -- '*.go' | sed '/^"/!s/.*/"&"/; s/$/: ""/' | paste -sd,)
  fi
  go mod tidy -diff -overlay <(echo "{\"Replace\": {$hidden}}")
}

no_dead_code() {
  local dead
  dead=$(go tool deadcode ./cmd/curve-nbd) || return
  [[ -z $dead ]] || { echo "$dead"; return 1; }
}

mapfile -t packages < <(tracked_packages)
mapfile -t planted < <(tracked_packages -tags planted)

step "gofmt" formatted
step "go vet" go vet "${packages[@]}"
step "go vet, with planted bugs" go vet -tags planted "${planted[@]}"
step "go vet, as make test builds" go vet -tags planted,quick "${planted[@]}"
step "staticcheck" go tool staticcheck -tags planted "${planted[@]}"
step "every function of the program can be reached" no_dead_code
step "flake8" /usr/bin/flake8 --max-line-length 120 scripts/cinder/{curve_cinder,tests}
step "mypy" /usr/bin/mypy --config-file scripts/cinder/pyproject.toml --cache-dir .cache/mypy scripts/cinder/curve_cinder
step "perlcritic" perlcritic --quiet --profile scripts/proxmox/perlcriticrc scripts/proxmox
step "import directions and layout" go test -count=1 -run '^TestLayout' ./cmd/curve-nbd
step "released commands, JSON, metrics, routes and the Go library" go test -count=1 -run '^TestSurface' ./cmd/curve-nbd
step "generated code is up to date" scripts/gen.sh --check
step "go.mod is tidy" tidy
step "scripts parse" parsed
exit "$failed"

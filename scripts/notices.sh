#!/usr/bin/env bash
# Prints the licenses and notices of all third-party code in the program: Go's library, each module
# that is linked for GOARCH, and the script that the web page embeds. Packages and the image carry
# the result as THIRD-PARTY-NOTICES. It fails if a module has no license file.
set -euo pipefail
cd "$(dirname "$0")/.."
export CGO_ENABLED=0 LC_ALL=C

section() { # section TITLE DIRECTORY
  local file files
  mapfile -t files < <(find "$2" -maxdepth 1 -type f -not -name '*.go' \
    \( -iname 'licen[cs]e*' -o -iname 'copying*' -o -iname 'notice*' -o -iname 'patents*' \) | sort)
  [[ ${#files[@]} -gt 0 ]] || { echo "notices.sh: $1 has no license file in $2" >&2; exit 1; }
  for file in "${files[@]}"; do
    printf '\n======== %s: %s ========\n\n' "$1" "${file##*/}"
    cat "$file"
  done
}

modules=$(go list -deps -f '{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}} {{.Dir}}{{end}}{{end}}' ./cmd/curve-nbd | sort -u)
cat <<'TEXT'
curve-nbd contains the following software of others, unchanged, under the terms given here.
The source code of each Go module, including those under the Mozilla Public License, can be
fetched with: go mod download PATH@VERSION
TEXT
# Some distributions keep Go's license elsewhere. Go's own modules, such as x/sys, have the same text.
go_license=$(go env GOROOT)
[[ -f $go_license/LICENSE ]] || go_license=$(go list -m -f '{{.Dir}}' golang.org/x/sys)
section "Go's standard library" "$go_license"
while read -r path version dir; do section "$path@$version" "$dir"; done <<<"$modules"
section uPlot daemon/web/page/uplot

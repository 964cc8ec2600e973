# Says which files are the project's, so that what a user has left in a checkout fails no check. A staged file
# counts. Outside a git checkout, as in a source archive, all files count. Source it at the top of the tree.

in_checkout() { git ls-files --error-unmatch go.mod >/dev/null 2>&1; }

tracked_files() { # tracked_files PATTERN...: one path a line
  local pattern file
  if in_checkout; then
    git -c core.quotePath=false ls-files -- "$@"
  else
    for pattern; do find . -path "./$pattern" -not -path './data/*' -printf '%P\n'; done
  fi | sort -u | while IFS= read -r file; do
    if [[ -f $file ]]; then echo "$file"; fi
  done
}

tracked_packages() { # tracked_packages [FLAG...]: ./... without the packages that have no tracked Go file
  local module
  module=$(go list -m) || return
  go list -e "$@" ./... | grep -Fx -f <(tracked_files '*.go' | sed "s|^|$module/|; s|/[^/]*\$||")
}

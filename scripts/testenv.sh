# What the scripts that run tests share. Source it at the top of the tree.
source scripts/tracked.sh

export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
# These are the flags of `make build`, so that all targets share one build cache. A build tag costs only the packages
# that depend on it. Without -trimpath a fresh clone would compile everything again.
export CGO_ENABLED=0 GOFLAGS="${GOFLAGS:-} -trimpath -gcflags=all=-dwarf=false"

# build_program builds the program that all tests start. It has no planted bugs.
build_program() {
  make -s --no-print-directory build
  export CURVE_TEST_PROGRAM=$PWD/bin/curve-nbd
}

# files_in_memory GIB puts temporary files into /dev/shm, if that has GIB GiB free and may hold programs.
files_in_memory() {
  if [[ -z ${TMPDIR:-} && -w /dev/shm && $(df --output=avail -BG /dev/shm | tail -n 1 | tr -dc 0-9) -ge $1 ]] &&
    ! grep -q ' /dev/shm .*noexec' /proc/mounts; then
    export TMPDIR=/dev/shm
  fi
}

# find_tests TAGS [IMPORT] lists the packages that have tests, or whose tests import a package. Those that test the
# whole program are put into the array programs, and the others into units.
find_tests() {
  local listed package imports packages
  read -ra packages <<<"${PACKAGES:-$(tracked_packages -tags "$1" | paste -sd' ')}"
  listed=$(go list -tags "$1" -f '{{.ImportPath}} {{join .TestImports " "}} {{join .XTestImports " "}}' "${packages[@]}")
  units=() programs=()
  while read -r package imports; do
    [[ -n $imports && "$imports " == *"${2:-} "* ]] || continue
    case $package in
      */e2e | */kerneltest) programs+=("$package") ;;
      *) units+=("$package") ;;
    esac
  done <<<"$listed"
}

#!/usr/bin/env bash
# Boots a real Linux kernel (User-mode Linux, Debian's) over this machine's own root
# file system and runs the kernel tests in it: volumes as /dev/nbdN, with file
# systems on them.
#
#   scripts/e2e-kernel.sh [-t SECONDS] [-m MIB] [-n TAP] [-v SOCKET] [-s | -c COMMAND | -q TESTS] [TEST...]
#
# TESTs are names for go test -run, below TestKernel: all if none is given, those of
# iSCSI units for "iSCSI". -c runs a shell command in the guest. -s runs TestSystemd, in
# a guest whose first process is systemd and which is booted twice; its files are kept in
# between. The exit code is the guest's; 124 when it took too long, 125 when the guest
# could not be started. -n gives it the network device vec0, which leads to a tap device.
# -v gives it the disk of a vhost-user socket, which is /dev/vda after `modprobe virtio_blk`.
# -q runs the quick tier of TESTS, a test program of package kerneltest that is linked already.
set -euo pipefail
cd "$(dirname "$0")/.."

limit=900 memory=1536 command='' systemd='' quick='' devices=()
while getopts t:m:n:v:sc:q: flag; do
  case $flag in
    t) limit=$OPTARG ;;
    m) memory=$OPTARG ;;
    n) devices+=("vec0:transport=tap,ifname=$OPTARG,vec=0") ;;
    v) devices+=("virtio_uml.device=$OPTARG:2") ;;
    s) systemd=yes ;;
    c) command=$OPTARG ;;
    q) quick=$OPTARG ;;
    *) exit 125 ;;
  esac
done
shift $((OPTIND - 1))
failed() { echo "e2e-kernel.sh: $*" >&2; exit 125; }

source scripts/testenv.sh
[[ $(uname -m) == x86_64 ]] || failed "there is no User-mode Linux for $(uname -m)"
tools=(linux.uml busybox gcc mkfs.ext4 fio modprobe ip mount)
[[ -n $quick$command ]] || tools+=(iscsid)
for tool in "${tools[@]}"; do
  command -v "$tool" >/dev/null || failed "$tool is missing: scripts/deps.sh test installs it"
done
[[ $(id -u) -eq 0 ]] || failed "only root can boot a guest over the root file system"
[[ $(df --output=avail -BM /dev/shm | tail -n 1 | tr -dc 0-9) -ge $memory ]] || failed "/dev/shm has no room for the guest's memory"

# The guest sees files outside as they were when it first looked: all that changes
# is in the job's directory. Not in /tmp, which is the guest's own.
job=$(mktemp -d /var/tmp/curve-kernel.XXXXXX)
shm=$(mktemp -d /dev/shm/curve-kernel.XXXXXX)
trap 'rm -rf "$job" "$shm"' EXIT
trap 'exit 143' TERM INT HUP

gcc -O2 -shared -fPIC -o "$job/preload.so" scripts/kernel/*.c || failed "cannot compile scripts/kernel/*.c"
cp -r scripts/kernel/{init,init-systemd} scripts/udev/*.rules scripts/proxmox README.md "$job"
chmod +x "$job/init"
if [[ -n ${CURVE_TEST_PROGRAM:-} ]]; then
  cp "$CURVE_TEST_PROGRAM" "$job/curve-nbd"
else
  go build -o "$job/curve-nbd" ./cmd/curve-nbd
fi
boots=('') disk=() suite=TestKernel program=$job/curve-nbd
if [[ -n $systemd ]]; then
  [[ -x /lib/systemd/systemd && -x /bin/udevadm ]] || failed "systemd or udev is missing: scripts/deps.sh test installs it"
  BINARY=$job/curve-nbd COMPRESSION=none scripts/deb.sh "$job" >/dev/null
  truncate -s 1G "$job/disk"
  mkfs.ext4 -q "$job/disk"
  boots=(boot=1 boot=2) disk=("ubd0=$job/disk") suite=TestSystemd program=curve-nbd # the package's
fi
if [[ -z $command ]]; then
  if [[ -n $quick ]]; then
    cp "$quick" "$job/kernel.test"
  else
    go test -c -o "$job/kernel.test" ./cmd/curve-nbd/kerneltest
    [[ -n $systemd ]] || go test -c -o "$job/commands.test" ./cmd/curve-nbd
  fi
  names=$(IFS='|'; echo "$*")
  # The guest reads a program anew from the host at each start, unless it is in its memory.
  [[ -n $systemd ]] || command="cp curve-nbd /tmp/curve-nbd && " program=/tmp/curve-nbd
  command+="CURVE_NBD=$program ./kernel.test -test.v ${quick:+-test.short} -test.timeout=${limit}s -test.run='^$suite\$/(${names:-.})'"
fi
printf '#!/bin/sh\nexport CURVE_IN_KERNEL=1 CURVE_REQUIRE_TOOLS=1 CURVE_TIER=%s CURVE_ISCSI_PEER=%s\n%s\n' "${CURVE_TIER:-}" "${CURVE_ISCSI_PEER:-}" "$command" >"$job/run"
chmod +x "$job/run"

# User-mode Linux changes between host processes at each system call and page fault. On one
# processor that takes two thirds of the time, and beside busy neighbours it would take ten times as
# long. All guests have the last one, which leaves the others to the tests outside.
processors=$(taskset -cp $$)
soon=(taskset -c "${processors##*[-, ]}") # of 0-3,8 or the like
if chrt --rr 1 true 2>/dev/null; then soon+=(chrt --rr 1); fi

# boot runs the guest once. The status file is there once its job is done.
boot() {
  rm -f "$job/status"
  TMPDIR=$shm HOME=$job timeout -k 5 "$limit" \
    "${soon[@]}" env LD_PRELOAD="$job/preload.so" linux.uml mem="${memory}M" root=/dev/root rootfstype=hostfs rootflags=/ ro init="$job/init" "${disk[@]}" "${devices[@]}" \
    job="$job" "$@" con=null con0=null,fd:1 quiet loglevel=1 umid="curve-kernel-$$" </dev/null 2>"$job/errors" |
    sed -u -e 's/\r$//' -e '/^reboot: \|^Core dump limits\|^\t\(soft\|hard\) \|^Checking \|^mmapper_init\|^Failed to initialize ubd/d'
}

for each in "${boots[@]}"; do
  code=0
  boot $each || code=$?
  if [[ ! -s $job/status ]]; then
    if [[ -e $job/begun ]] && [[ $code -eq 124 || $code -eq 137 ]]; then
      echo "e2e-kernel.sh: not done within $limit s" >&2
      exit 124
    fi
    cat "$job/errors" >&2
    [[ -e $job/begun ]] || failed "the guest died at its start with status $code"
    echo "e2e-kernel.sh: the guest died with status $code" >&2
    exit 1
  fi
  [[ $(cat "$job/status") -eq 0 ]] || break
  if [[ -n $systemd && $code -ne 0 ]]; then
    echo "e2e-kernel.sh: the guest was not shut down within $limit s" >&2
    exit 124
  fi
done
exit "$(cat "$job/status")"

#!/usr/bin/env bash
# Installs what a target needs and this machine lacks, with apt-get:
#
#   scripts/deps.sh run|quick|test|qemu|monitoring|minio|helm|openstack|clients|bench|ceph|iscsi|check
#
# Debian 12 with git, make and Go is the starting point. Quick and silent when
# nothing is missing, so every make target calls it. A "need" is a command to
# look for and the package that brings it.
set -euo pipefail

needs_run=(nbdinfo:libnbd-bin qemu-img:qemu-utils fio:fio curl:curl "@/usr/lib/$(uname -m)-linux-gnu/qemu/block-iscsi.so:qemu-block-extra")
needs_quick=( # make test
  gcc:gcc # for the guests and the race detector
  @/usr/include/stdlib.h:libc6-dev
  nbdinfo:libnbd-bin
  nbdfuse:libnbd-bin
  nbd-client:nbd-client
  nbdkit:nbdkit
  qemu-img:qemu-utils
  fio:fio
  xz:xz-utils
  zstd:zstd
  bzip2:bzip2
  zip:zip
  curl:curl
  mkfs.ext4:e2fsprogs
  mount:mount
  fusermount3:fuse3
  nbdsh:python3-libnbd
  busybox:busybox-static
  modprobe:kmod
  ip:iproute2
  sfdisk:fdisk
  genisoimage:genisoimage
  "@/usr/lib/$(uname -m)-linux-gnu/qemu/block-iscsi.so:qemu-block-extra" # iscsi:// for qemu-img
  groff:groff-base
  @/usr/share/perl5/JSON.pm:libjson-perl # the plugin for Proxmox
)
[[ $(uname -m) != x86_64 ]] || needs_quick+=(linux.uml:user-mode-linux) # the kernel tests
needs_test=(
  "${needs_quick[@]}"
  strace:strace
  sqlite3:sqlite3
  @/lib/systemd/systemd:systemd
  udevadm:udev
  mkfs.xfs:xfsprogs
  mkfs.btrfs:btrfs-progs
  dmsetup:dmsetup
  cryptsetup:cryptsetup-bin
  lvm:lvm2
  iscsi-test-cu:libiscsi-bin
  iscsid:open-iscsi
  multipathd:multipath-tools
  @/usr/share/bash-completion/bash_completion:bash-completion
  zsh:zsh
  fish:fish
  openssl:openssl
  pg_ctlcluster:postgresql
)
needs_qemu=( # the guests of QEMU and libvirt, beside what test needs
  qemu-system-x86_64:qemu-system-x86
  cpio:cpio
  nvme:nvme-cli
  nft:nftables
  virsh:libvirt-clients
  libvirtd:libvirt-daemon
)
needs_monitoring=(prometheus:prometheus promtool:prometheus chromium:chromium nginx:nginx tmux:tmux) # alerts, the page and top
needs_clients=( # scripts/clients.sh, beside what test needs
  qemu-storage-daemon:qemu-system-common
)
needs_bench=(
  fio:fio nbdkit:nbdkit qemu-nbd:qemu-utils nbdinfo:libnbd-bin python3:python3-minimal ip:iproute2 fusermount3:fuse3 pg_ctlcluster:postgresql
  qemu-storage-daemon:qemu-system-common tgtd:tgt iscsi-perf:libiscsi-bin "@/usr/lib/$(uname -m)-linux-gnu/qemu/block-iscsi.so:qemu-block-extra"
)
needs_ceph=(ceph-mon:ceph-mon ceph-osd:ceph-osd rbd:ceph-common) # the sets cluster and sustained of the bench
needs_iscsi=( # scripts/iscsi-conformance.sh
  tgtd:tgt iscsi-test-cu:libiscsi-bin qemu-img:qemu-utils "@/usr/lib/$(uname -m)-linux-gnu/qemu/block-iscsi.so:qemu-block-extra"
)
needs_openstack=(pytest-3:python3-pytest rabbitmq-server:rabbitmq-server lsscsi:lsscsi) # the Cinder driver
for part in cinder keystone glance tempest; do needs_openstack+=("@/usr/lib/python3/dist-packages/$part:python3-$part"); done
needs_check=(protoc:protobuf-compiler @/usr/bin/flake8:flake8 @/usr/bin/mypy:mypy perlcritic:libperl-critic-perl)

from_conda() { # from_conda PROGRAM PACKAGE: for what Debian lacks
  local dir=${XDG_CACHE_HOME:-$HOME/.cache}/curve-nbd/$1
  [[ ! -x $dir/bin/$1 ]] || return 0
  command -v micromamba >/dev/null || { echo "deps.sh: the tests need $1: install micromamba, or put the program at $dir/bin/$1" >&2; exit 1; }
  micromamba create -q -y -p "$dir" -c conda-forge "$2"
}

target=${1:-}
case "$target" in
  run) needs=("${needs_run[@]}") ;;
  quick) needs=("${needs_quick[@]}") ;;
  test) needs=("${needs_test[@]}") ;;
  qemu) needs=("${needs_qemu[@]}") ;;
  monitoring) needs=("${needs_monitoring[@]}") ;;
  minio) from_conda minio minio-server; exit ;;
  helm) from_conda helm kubernetes-helm; exit ;;
  openstack) needs=("${needs_openstack[@]}") ;;
  clients) needs=("${needs_clients[@]}") ;;
  bench) needs=("${needs_bench[@]}") ;;
  ceph) needs=("${needs_ceph[@]}") ;;
  iscsi) needs=("${needs_iscsi[@]}") ;;
  check) needs=("${needs_check[@]}") ;;
  *) echo "usage: scripts/deps.sh run|quick|test|qemu|monitoring|minio|helm|openstack|clients|bench|ceph|iscsi|check" >&2; exit 2 ;;
esac

# mkfs and mount live in sbin, which is not on every user's PATH.
PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"

has() { # has NEED: a command, or @ and a file
  case "$1" in
    @*) [[ -e "${1#@}" ]] ;;
    *) command -v "$1" >/dev/null ;;
  esac
}

missing=()
for need in "${needs[@]}"; do
  has "${need%%:*}" || missing+=("${need##*:}")
done

if ! command -v go >/dev/null; then
  echo "deps.sh: Go is missing: install the version that go.mod names, from https://go.dev/dl" >&2
  exit 1
fi
[[ ${#missing[@]} -eq 0 ]] && exit 0

# give_up says what to do instead. `make run` goes on: it serves without these, which are
# to try it with. So does `make test`, which leaves out the tests that need them, unless that is forbidden.
give_up() {
  echo "deps.sh: $1: install these by hand: ${missing[*]}" >&2
  [[ $target == run || ($target == quick && -z ${CURVE_REQUIRE_TOOLS:-}) ]] || exit 1
  exit 0
}

command -v apt-get >/dev/null || give_up "there is no apt-get here"
as_root=()
if [[ $(id -u) -ne 0 ]]; then
  command -v sudo >/dev/null || give_up "neither root nor sudo"
  sudo -n true 2>/dev/null || { [[ -t 0 ]] && sudo -v -p "Password of %p, to install ${missing[*]} (Ctrl-D declines): "; } ||
    give_up "sudo is not allowed"
  as_root=(sudo)
fi
echo "deps.sh: installing ${missing[*]}" >&2
log=$(mktemp)
trap 'rm -f "$log"' EXIT
install() {
  "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" >"$log" 2>&1
}
install "${missing[@]}" && exit 0
# Package lists are missing in a fresh container and stale in an old one.
"${as_root[@]}" apt-get update -q >"$log" 2>&1 || cat "$log" >&2
# A package that this distribution lacks must not keep the others out.
offered=() lacking=()
candidates=$(LC_ALL=C apt-cache policy "${missing[@]}" | awk '/^[^ ]/ { name = $1 } $1 == "Candidate:" && $2 != "(none)" { print name }') || true
for package in "${missing[@]}"; do
  if grep -qxF "$package:" <<<"$candidates"; then offered+=("$package"); else lacking+=("$package"); fi
done
[[ ${#offered[@]} -eq 0 ]] || install "${offered[@]}" || { cat "$log" >&2; give_up "apt-get failed"; }
missing=("${lacking[@]}")
[[ ${#missing[@]} -eq 0 ]] || give_up "apt-get does not offer all packages"

#!/usr/bin/env bash
# Makes what a QEMU guest needs that boots from a volume: Debian's kernel, an initrd with
# the drivers of a paravirtual disk, and a root file system, all from Debian's packages.
#
#   scripts/qemu-guest.sh DIR
#
# leaves DIR/vmlinuz, DIR/initrd and DIR/root.img. The kernel is unpacked below .cache,
# not installed. The exit code is 125 when this machine lacks something.
set -euo pipefail
cd "$(dirname "$0")/.."
[[ $# -eq 1 ]] || { echo "usage: scripts/qemu-guest.sh DIR" >&2; exit 2; }
dir=$1
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
failed() { echo "qemu-guest.sh: $*" >&2; exit 125; }

for tool in qemu-system-x86_64 busybox cpio depmod modprobe mkfs.ext4 dpkg-deb apt-get apt-cache; do
  command -v "$tool" >/dev/null || failed "$tool is missing: scripts/deps.sh qemu installs it"
done
[[ $(dpkg --print-architecture) == amd64 ]] || failed "the guest is made of this machine's busybox: only amd64 will do"

source scripts/qemu/kernel.sh
kernel=.cache/qemu-kernel
unpack_kernel linux-image-cloud-amd64 "$kernel"
release=$(ls "$kernel/lib/modules")
cp "$kernel/boot/vmlinuz-$release" "$dir/vmlinuz"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work"/initrd/{bin,dev,modules,proc,root,sys} "$work"/root/{bin,data,dev,proc,run,sbin,sys}
cp "$(command -v busybox)" "$work/initrd/bin/busybox"
cp "$(command -v busybox)" "$work/root/bin/busybox"
install -m 755 scripts/qemu/initrd "$work/initrd/init"
install -m 755 scripts/qemu/init "$work/root/sbin/init"

copy_modules "$kernel" "$work/initrd/modules" virtio_pci virtio_scsi virtio_blk sd_mod
(cd "$work/initrd" && find . | cpio --quiet -o -H newc | gzip -1) >"$dir/initrd"

# A guest may see blocks of 4096 bytes, and then takes no smaller ones on them.
truncate -s 256M "$dir/root.img"
mkfs.ext4 -q -b 4096 -L curve-guest -d "$work/root" "$dir/root.img"

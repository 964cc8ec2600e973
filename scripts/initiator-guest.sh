#!/usr/bin/env bash
# Boots Debian's kernel in QEMU as a host for NVMe/TCP and iSCSI, which User-mode Linux cannot be for NVMe.
#
#   scripts/initiator-guest.sh DIR
#   scripts/initiator-guest.sh --fetch   only downloads the kernel, for a later boot without a network
#
# The guest has this machine's programs, and DIR as its writable /share, where the kernel's console goes too. Its
# 127.0.0.1 is that of this machine. It prints "status 0" when it has booted. It then runs each line of stdin in a shell,
# and prints the output and "status N". The line "exit" ends it. KERNEL_PACKAGE names another kernel than 6.12, the
# first of Debian with DH-HMAC-CHAP. GUEST_CPUS is 2 by default. The exit code is 125 when this machine lacks something.
set -euo pipefail
[[ $# -eq 1 ]] || { echo "usage: scripts/initiator-guest.sh DIR|--fetch" >&2; exit 2; }
dir=$(realpath -- "$1")
cd "$(dirname "$0")/.."
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
failed() { echo "initiator-guest.sh: $*" >&2; exit 125; }
source scripts/qemu/kernel.sh

for tool in qemu-system-x86_64 busybox cpio modprobe xz nvme fio; do
  command -v "$tool" >/dev/null || failed "$tool is missing: scripts/deps.sh test and scripts/deps.sh qemu install it"
done
[[ $(dpkg --print-architecture) == amd64 ]] || failed "the guest runs this machine's programs: only amd64 will do"
package=${KERNEL_PACKAGE:-linux-image-6.12-amd64}
kernel=${XDG_CACHE_HOME:-$HOME/.cache}/curve-nbd/$package
unpack_kernel "$package" "$kernel"
[[ $1 != --fetch ]] || exit 0

work=$(mktemp -d)
mkdir "$work"/{bin,modules}
cp "$(command -v busybox)" "$work/bin"
install -m 755 scripts/qemu/initiator "$work/init"
copy_modules "$kernel" "$work/modules" virtio_pci virtio_net 9pnet_virtio 9p overlay
(cd "$work" && find . | cpio --quiet -o -H newc) >"$dir/initrd"
rm -r "$work"

share() { echo "local,path=${1//,/,,},mount_tag=$2,security_model=none,multidevs=remap"; }
# One thread emulates both CPUs. With a thread each, QEMU before 8.1 can keep a stale translation of code that the kernel
# has just patched, and the guest panics with "Oops: int3". With norandmaps, it need not translate a program anew at each start.
exec qemu-system-x86_64 -accel tcg,thread=single -cpu qemu64,+rdrand,+ssse3,+sse4.1,+sse4.2 -smp "${GUEST_CPUS:-2}" -m 1024 \
  -nodefaults -no-user-config -display none -no-reboot \
  -kernel "$kernel"/boot/vmlinuz-* -initrd "$dir/initrd" -append "console=ttyS0 loglevel=5 panic=-1 no_timer_check mitigations=off norandmaps" \
  -serial "file:$dir/console" -serial stdio -nic user,model=virtio-net-pci,ipv6=off \
  -virtfs "$(share / root),readonly=on" -virtfs "$(share "$kernel/lib/modules" modules),readonly=on" -virtfs "$(share "$dir" share)"

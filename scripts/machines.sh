#!/usr/bin/env bash
# Runs machines for trying a real cluster: User-mode Linux guests with systemd, on a network of their
# own. Machine N is called nN, has the address 10.0.0.N, and keeps its files between boots. Run it as root.
#
#   scripts/machines.sh DIR boot N...      boot machines, and wait until they take commands
#   scripts/machines.sh DIR run N COMMAND  run a shell command as root in DIR, which all machines see
#   scripts/machines.sh DIR halt N...      shut machines down in good order
#   scripts/machines.sh DIR cut N...       cut their power
#   scripts/machines.sh DIR move A.B.C     give machines that boot from now on the address A.B.C.N
#   scripts/machines.sh DIR slow FACTOR    before the first boot: slow the machines' clocks, for a host with few processors
#   scripts/machines.sh DIR end            cut the power of all, and remove the network
#
# DIR must not be below /tmp, which is each guest's own. A machine has the empty disks /dev/ubdb and
# /dev/ubdc, which are the files ubdb and ubdc in DIR/nN. A file that is moved away is missing at the next boot.
set -euo pipefail
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
failed() { echo "machines.sh: $*" >&2; exit 125; }
[[ $# -ge 2 ]] || failed "$(sed -n '2,/^set/{/^#/s/^# \?//p}' "$0")"
kernel=$(cd "$(dirname "$0")/kernel" && pwd)
mkdir -p "$1"
dir=$(cd "$1" && pwd) action=$2
shift 2
[[ -e $dir/subnet ]] || echo 10.0.0 >"$dir/subnet"
network=curve-$(md5sum <<<"$dir" | cut -c1-8)

prepare() {
  [[ ! -e /run/netns/$network ]] || return 0
  gcc -O2 -shared -fPIC -o "$dir/preload.so" "$kernel"/*.c
  install -m 0755 -t "$dir" "$kernel"/init*
  ip netns add "$network"
  printf 'link add br0 up type bridge\naddr add %s.254/24 dev br0\nlink set br0 address 02:00:00:00:00:fe\n' "$(<"$dir/subnet")" | ip -n "$network" -batch -
}

# A guest holds the lock of its directory for as long as it runs.
running() { [[ -d $dir/n$1 ]] && ! flock -n "$dir/n$1" true; }

power_on() {
  local home=$dir/n$1 disks=() disk preload=$dir/preload.so
  ! running "$1" || return 0
  if [[ ! -d $home ]]; then
    mkdir "$home"
    truncate -s 8G "$home"/ubd{a,b,c}
    mkfs.ext4 -q "$home/ubda"
  fi
  ip -n "$network" link show "tap$1" &>/dev/null ||
    printf 'tuntap add tap%s mode tap\nlink set tap%s master br0 up\n' "$1" "$1" | ip -n "$network" -batch -
  echo >>"$home/boots"
  [[ ! -e $dir/slow-clock.so ]] || preload=$dir/slow-clock.so:$preload
  for disk in "$home"/ubd?; do disks+=("${disk##*/}=$disk"); done
  # A guest switches between host processes at each system call, which is fastest on one processor,
  # and very slow if it has to queue behind other programs each time.
  HOME=$home TMPDIR=/dev/shm setsid flock "$home" ip netns exec "$network" nice -n -15 taskset -c $(($1 % $(nproc))) \
    env LD_PRELOAD="$preload" linux.uml mem=1536M root=/dev/root rootfstype=hostfs rootflags=/ ro init="$dir/init" "${disks[@]}" \
    "vec0:transport=tap,ifname=tap$1,vec=0,mac=02:00:00:00:00:$(printf %02x "$1")" job="$dir" machine="$1" boot="$(wc -l <"$home/boots")" \
    con=null con0=null,fd:1 quiet loglevel=1 umid=guest </dev/null >>"$home/console" 2>&1 &
}

# run sends a command to the shell on port 23 of a machine. The last line of the answer has its exit code.
run() {
  # shellcheck disable=SC2016
  ip netns exec "$network" bash -c 'exec 3<>"/dev/tcp/$0/23" && printf "bash -c %q </dev/null; echo @exit \$?; exit\n" "$1" >&3 && cat <&3' "$(<"$dir/subnet").$1" "$2" |
    awk 'BEGIN { code = 125 } match($0, /@exit [0-9]+$/) { code = $NF; printf "%s", substr($0, 1, RSTART - 1); next } { print; fflush() } END { exit code }'
}

await_boot() {
  local limit=$((SECONDS + 300))
  until run "$1" 'systemctl is-system-running | grep -qx "running\|degraded"' &>/dev/null; do
    sleep 1
    { running "$1" && ((SECONDS < limit)); } || failed "n$1 does not boot: see $dir/n$1/console"
  done
}

await_end() { flock -w 300 "$dir/n$1" true || failed "n$1 still runs: see $dir/n$1/console"; }
power_off() { if running "$1"; then kill -KILL -- "-$(cat "$dir/n$1/.uml/guest/pid")" && await_end "$1"; fi; }

case $action in
  boot)
    prepare
    for n; do power_on "$n"; done
    for n; do await_boot "$n"; done
    ;;
  run) run "$1" "${*:2}" ;;
  halt)
    for n; do run "$n" 'systemd-run -q --on-active=1 --timer-property=AccuracySec=1ms systemctl poweroff'; done
    for n; do await_end "$n"; done
    ;;
  cut) for n; do power_off "$n"; done ;;
  move)
    prepare
    echo "$1" >"$dir/subnet"
    printf 'addr flush dev br0\naddr add %s.254/24 dev br0\n' "$1" | ip -n "$network" -batch -
    ;;
  slow)
    [[ ${1:-} =~ ^[1-9]$ ]] || failed "slow needs a factor from 1 to 9"
    ! compgen -G "$dir/n[0-9]*" >/dev/null || failed "machines have booted in $dir, and their dates would differ from those of new ones: use another directory"
    gcc -O2 -shared -fPIC -DFACTOR="$1" -DEPOCH="$(date +%s)" -o "$dir/slow-clock.so" "$kernel/optional/slow-clock.c"
    ;;
  end)
    for home in "$dir"/n[0-9]*; do power_off "${home##*/n}"; done
    [[ ! -e /run/netns/$network ]] || ip netns delete "$network"
    ;;
  *) failed "unknown action $action: use boot, run, halt, cut, move, slow or end" ;;
esac

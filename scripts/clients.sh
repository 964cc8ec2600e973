#!/usr/bin/env bash
# Tries NBD clients on a gateway and prints a table of what works, which docs/guide/nbd.md summarizes.
#
#   scripts/clients.sh [-k] [BINARY]
#
# -k boots a guest too (scripts/e2e-kernel.sh), for clients that are a kernel's. Each cell
# is tried and then looked at from the outside: by another client, or in the gateway's
# counters. "again" means that the client has to open the export again, "wire" that a test
# client sent what that client sends. The exit code is 1 when something does not work.
# What the machine lacks is installed first (scripts/deps.sh).
set -uo pipefail
export PATH="$PATH:/usr/sbin:/sbin" LC_ALL=C

kernel='' rows_only=''
while getopts kr flag; do
  case $flag in
    k) kernel=yes ;;
    r) rows_only=yes ;; # in the guest
    *) exit 2 ;;
  esac
done
shift $((OPTIND - 1))
bin=$(readlink -f "${1:-$(dirname "$0")/../bin/curve-nbd}")
cd "$(dirname "$0")/.."
[[ -x $bin ]] || { echo "clients.sh: $bin is not there: make build" >&2; exit 2; }

[[ -n $rows_only ]] || { scripts/deps.sh test && scripts/deps.sh clients; } || exit 2

dir=$(mktemp -d)
sock=$dir/nbd.sock
uri="nbd+unix:///v?socket=$sock"
export CURVE_CONTROL=unix:$dir/control.sock
children=()
trap 'kill -9 $(<"$dir/pid") "${children[@]}" 2>/dev/null; wait 2>/dev/null; rm -rf "$dir"' EXIT

# serve starts the gateway; crash ends it as a power cut would, and starts it again.
serve() {
  "$bin" serve --data-dir "$dir/data" --nbd-listen "unix:$sock" --http-listen 127.0.0.1:0 >>"$dir/log" 2>&1 &
  echo $! >"$dir/pid"
  disown # that it is killed is no news
  await "$bin" health
}
crash() {
  local pid
  pid=$(<"$dir/pid")
  kill -9 "$pid"
  while [[ -e /proc/$pid/fd/0 ]]; do sleep 0.01; done # its files are closed once it is gone
  serve
}
await() { # await COMMAND...
  for _ in {1..600}; do
    "$@" >/dev/null 2>&1 && return 0
    sleep 0.05
  done
  echo "clients.sh: no success within 30 s: $*" >&2
  return 1
}

# What others see: the referee is libnbd, and qemu-io for libnbd.
sh_() { /usr/bin/python3 -c "import nbd,sys; h=nbd.NBD(); h.set_strict_mode(0); h.connect_uri('${at:-$uri}')
$1"; }
qio() { ! qemu-io -d unmap -f raw "${at:-$uri}" "$@" 2>&1 | grep -qiE 'fail|error|refused|invalid'; }
fill() { at='' sh_ "h.pwrite(b'$2'*$4,$3)"; }          # fill _ BYTE OFFSET LENGTH
holds() { at='' sh_ "assert h.pread($4,$3)==b'$2'*$4"; } # holds _ BYTE OFFSET LENGTH
counted() { curl -s "http://$(sed -n 's/.*\(127\.0\.0\.1:[0-9]*\).*/\1/p' "$dir/log" | tail -n 1)/metrics" | sed -n "s/^curve_volume_requests_total{op=\"$1\",volume=\"v\"} //p"; }
size() { "$bin" volume info v -o json | sed -n 's/.*"size_bytes": \([0-9]*\).*/\1/p'; }
grow() { "$bin" volume resize v $(($(size) + 1048576)) >/dev/null; }
# more OP COMMAND... says whether the command made the gateway count such requests.
more() {
  local op=$1 before
  before=$(counted "$op")
  "${@:2}" && [[ $(counted "$op") -gt $before ]]
}
again=10

# --- QEMU's block layer -----------------------------------------------------------
qemu_name() { qemu-io --version | sed -n 's/qemu-io version \([0-9.]*\).*/QEMU \1 (qemu-io)/p'; }
qemu_read() { fill _ a 1000 3000 && qio -c 'read -P 0x61 1000 3000'; }
qemu_write() { qio -c 'write -P 0x62 5001 2999' && holds _ b 5001 2999; }
qemu_flush() { more flush qio -c 'write 0 4k' -c flush; }
qemu_trim() { fill _ a 1048576 1048576 && more trim qio -c 'discard 1M 1M' && holds _ '\0' 1048576 1048576; }
qemu_resize() { grow && [[ $(qemu-img info --output=json "$uri" | sed -n 's/.*"virtual-size": \([0-9]*\).*/\1/p') = $(size) ]] && return $again; }
# Commands come through a pipe, so that the gateway can crash between two of them.
qemu_reconnect() {
  local open="json:{\"driver\":\"raw\",\"file\":{\"driver\":\"nbd\",\"export\":\"v\",\"reconnect-delay\":30,\"server\":{\"type\":\"unix\",\"path\":\"$sock\"}}}"
  { echo 'write -P 0x63 0 64k'; echo flush; await grep -q 'wrote 65536' "$dir/qemu"; crash; echo 'read -P 0x63 0 64k'; echo 'write -P 0x64 64k 64k'; } |
    qemu-io "$open" >"$dir/qemu" 2>&1
  grep -q 'read 65536' "$dir/qemu" && ! grep -qiE 'fail|error' "$dir/qemu" && holds _ d 65536 65536
}

# --- qemu-storage-daemon: QEMU's client that stays open, behind its own server -----
qsd_name() { qemu-storage-daemon --version | sed -n 's/.*version \([0-9.]*\).*/qemu-storage-daemon \1/p'; }
qsd_start() {
  qemu-storage-daemon --blockdev "driver=nbd,node-name=n,export=v,reconnect-delay=30,discard=unmap,server.type=unix,server.path=$sock" \
    --nbd-server "addr.type=unix,addr.path=$dir/qsd.sock" --export type=nbd,id=e,node-name=n,name=v,writable=on &
  children+=($!)
  at="nbd+unix:///v?socket=$dir/qsd.sock"
  await sh_ 'h.get_size()'
}
qsd_stop() { kill "${children[-1]}" && wait "${children[-1]}" 2>/dev/null; at=''; }
qsd_read() { fill _ a 1000 3000 && qio -c 'read -P 0x61 1000 3000'; }
qsd_write() { qio -c 'write -P 0x62 5001 2999' && holds _ b 5001 2999; }
qsd_flush() { more flush qio -c 'write 0 4k' -c flush; }
qsd_trim() { fill _ a 1048576 1048576 && more trim qio -c 'discard 1M 1M' && holds _ '\0' 1048576 1048576; }
qsd_resize() { grow; qsd_stop; qsd_start && sh_ "assert h.get_size()==$(size)" && return $again; }
qsd_reconnect() { qio -c 'write -P 0x63 0 64k' -c flush && crash && qio -c 'read -P 0x63 0 64k'; }

# --- libnbd --------------------------------------------------------------------
libnbd_name() { nbdinfo --version | sed -n 's/^libnbd \(.*\)/libnbd \1/p'; }
libnbd_read() { qio -c 'write -P 0x61 1000 3000' && sh_ "assert h.pread(3000,1000)==b'a'*3000"; }
libnbd_write() { sh_ "h.pwrite(b'b'*2999,5001)" && qio -c 'read -P 0x62 5001 2999'; }
libnbd_flush() { more flush sh_ 'h.flush()'; }
libnbd_trim() { qio -c 'write -P 0x61 1M 1M' && more trim sh_ 'h.trim(1<<20,1<<20)' && qio -c 'read -P 0 1M 1M'; }
libnbd_resize() { grow && sh_ "assert h.get_size()==$(size)" && return $again; }
libnbd_reconnect() { crash && sh_ 'h.pread(1,0)' && return $again; }

# --- fio ----------------------------------------------------------------------
fio_() { fio --name=t --ioengine=nbd --uri="$uri" --size=4M --bs=4k --verify_state_save=0 --output="$dir/fio" "$@" >/dev/null; }
fio_name() { fio --version | sed 's/fio-/fio /;s/$/ (engine nbd)/'; }
fio_read() { more read fio_ --rw=randread --iodepth=16; }
fio_write() { fio_ --rw=randwrite --iodepth=16 --verify=crc32c; }
fio_flush() { more flush fio_ --rw=write --fsync=64; }
fio_trim() { fill _ a 0 4194304 && more trim fio_ --rw=trim && holds _ '\0' 0 4194304; }
fio_resize() { grow && fio --name=t --ioengine=nbd --uri="$uri" --rw=read --bs=1M --offset=$(($(size) - 1048576)) --size=1M --output="$dir/fio" && return $again; }
fio_reconnect() { crash && fio_ --rw=randread && return $again; }

# --- nbdkit's nbd plugin, with a partition of 512-byte sectors -------------------
nbdkit_name() { nbdkit --version | sed 's/nbdkit \([0-9.]*\).*/nbdkit \1 (nbd, filters partition, retry)/'; }
nbdkit_start() {
  rm -f "$dir/part"
  truncate -s "$(size)" "$dir/part"
  echo 'start=2049, size=8193, type=83' | sfdisk -q -X dos "$dir/part" >/dev/null 2>&1
  nbdcopy "$dir/part" "$uri" || return
  nbdkit -f -U "$dir/kit.sock" --filter=partition --filter=retry nbd uri="$uri" retry=30 partition=1 retries=20 retry-delay=1 retry-exponential=no 2>>"$dir/kit" &
  children+=($!)
  at="nbd+unix:///?socket=$dir/kit.sock"
  await sh_ 'h.get_size()'
}
nbdkit_stop() { kill "${children[-1]}" && wait "${children[-1]}" 2>/dev/null; at=''; }
part=$((2049 * 512))
nbdkit_read() { fill _ a $((part + 512)) 1024 && qio -c 'read -P 0x61 512 1024'; }
nbdkit_write() { qio -c 'write -P 0x62 512 512' && holds _ b $((part + 512)) 512; }
nbdkit_flush() { more flush qio -c 'write 0 4k' -c flush; }
nbdkit_trim() { fill _ a $((part + 1048576)) 1048576 && more trim qio -c 'discard 1M 1M' && holds _ '\0' $((part + 1048576)) 1048576; }
nbdkit_resize() { return $again; }
nbdkit_reconnect() { qio -c 'write -P 0x63 0 64k' -c flush && crash && qio -c 'read -P 0x63 0 64k'; }

# --- in the guest: a file system on /dev/nbdX --------------------------------------
fs_write() { mkfs.ext4 -q "$dev" && mkdir -p "$dir/mnt" && mount "$dev" "$dir/mnt" && head -c 3M /dev/urandom >"$dir/mnt/f" && sync; }
fs_read() { md5sum <"$dir/mnt/f" >"$dir/sum" && echo 3 >/proc/sys/vm/drop_caches && [[ $(md5sum <"$dir/mnt/f") = $(<"$dir/sum") ]]; }
fs_flush() { more flush dd if=/dev/zero of="$dir/mnt/g" bs=4k count=1 conv=fsync status=none; }
fs_trim() { rm -f "$dir/mnt/f" && sync && more trim fstrim "$dir/mnt"; }
device_size() { blockdev --getsize64 "$dev"; }

nbdclient_name() { echo "$(nbd-client -V 2>&1 | sed 's/.*from nbd /nbd-client /'), Linux $(uname -r)"; }
nbdclient_start() { dev=/dev/nbd7 && nbd-client -unix "$sock" "$dev" -name v >/dev/null 2>&1; }
nbdclient_stop() { umount "$dir/mnt" 2>/dev/null; nbd-client -d "$dev" >/dev/null 2>&1; }
nbdclient_write() { fs_write; }
nbdclient_read() { fs_read; }
nbdclient_flush() { fs_flush; }
nbdclient_trim() { fs_trim; }
nbdclient_resize() { grow; nbdclient_stop; nbdclient_start && [[ $(device_size) = $(size) ]] && return $again; }
nbdclient_reconnect() { nbdclient_stop; crash; nbdclient_start && dd if="$dev" of=/dev/null bs=4k count=1 status=none && return $again; }

map_name() { echo "curve-nbd map, Linux $(uname -r)"; }
map_start() { dev=$("$bin" map v); }
map_stop() { umount "$dir/mnt" 2>/dev/null; "$bin" unmap --force "$dev"; }
map_write() { fs_write; }
map_read() { fs_read; }
map_flush() { fs_flush; }
map_trim() { fs_trim; }
map_resize() { grow && [[ $(device_size) = $(size) ]]; }
map_reconnect() { head -c 3M /dev/urandom >"$dir/mnt/f" && crash && fs_read; }

# --- the table ------------------------------------------------------------------
bad=0
row() { # row CLIENT
  local client=$1 op line
  line="| $("${client}_name") |"
  if declare -F "${client}_start" >/dev/null && ! "${client}_start" >>"$dir/out" 2>&1; then
    echo "$line does not start |"
    bad=1
    return
  fi
  for op in ${order:-read write flush trim resize reconnect}; do
    "${client}_$op" >>"$dir/out" 2>&1
    case $? in
      0) line+=" yes |" ;;
      "$again") line+=" again |" ;;
      *) line+=" NO |" bad=1 ;;
    esac
  done
  declare -F "${client}_stop" >/dev/null && "${client}_stop" >>"$dir/out" 2>&1
  echo "$line"
}

# generations are clients that are not on this machine: nbd/client sends what they send.
generations() {
  go test -count=1 -v -run '^TestEveryGenerationOfClientsIsServed$' ./nbd >"$dir/generations" 2>&1 || bad=1
  cat "$dir/generations" >>"$dir/out"
  sed -n 's|^ *--- \([A-Z]*\): [^/]*/tcp/\(.*\) (.*|\1 \2|p' "$dir/generations" | while read -r outcome name; do
    cell=wire again='wire, again'
    [[ $outcome = PASS ]] || cell=NO again=NO
    echo "| ${name//_/ } | $cell | $cell | $cell | $cell | $again | $again |"
  done
}

[[ -n $rows_only ]] && modprobe nbd nbds_max=8
serve || exit 1
"$bin" volume create v --size 64M >/dev/null || exit 1
if [[ -n $rows_only ]]; then
  # A file system is written before it is read; the columns stay as they are.
  order='write read flush trim resize reconnect'
  for client in nbdclient map; do row $client; done
else
  echo '| client | read | write | flush | trim | resize | reconnect |'
  echo '|---|---|---|---|---|---|---|'
  for client in qemu qsd libnbd fio nbdkit; do row $client; done
  if [[ -n $kernel ]]; then
    # The kernel has its say on the console too.
    scripts/e2e-kernel.sh -c "'$PWD/scripts/clients.sh' -r ./curve-nbd" | grep -a '^|' || bad=1
  fi
  generations
fi
[[ $bad -eq 0 ]] || tail -n 20 "$dir/out" "$dir/log" >&2
exit $bad

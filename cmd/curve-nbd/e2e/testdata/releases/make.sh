#!/usr/bin/env bash
# make.sh NUMBER COMMIT: builds that release, has it write directories, and packs them into
# release-NUMBER.tar.xz for stored_test.go. It needs root, qemu-utils, nbdkit and xz-utils, and a quarter of an hour.
#
# Each directory of the archive is a store, with what the test needs beside it:
#   data/, cluster/, or mds/ and cs/   the store
#   images/NAME    the bytes of a volume or snapshot, written by qemu-io to a plain file
#   shown/N        a command, and the JSON that the release printed for it
set -euo pipefail
release=$1 here=$(dirname "$(readlink -f "$0")")

if [[ $# == 2 ]]; then
  build=$(mktemp -d)
  trap 'rm -rf "$build"' EXIT
  git -C "$(git -C "$here" rev-parse --show-toplevel)" archive "$2" | tar -x -C "$build"
  (cd "$build" && go build -o curve-nbd ./cmd/curve-nbd)
  (cd "$here" && go build -o "$build/ask" ask.go)
  # Nothing of this machine gets into the data, and every server ends with the script.
  unshare --net --mount --uts --pid --fork --mount-proc env -i PATH="$build:/usr/sbin:/usr/bin:/bin" "$0" "$release" "$2" inside
  exit
fi

ip link set lo up
hostname example
mount -t tmpfs -o size=8G tmpfs /srv
mount -t tmpfs tmpfs /run
mkdir /srv/curve
echo 11111111-1111-4111-8111-111111111111 >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
export CURVE_CONTROL=unix:/run/control.sock CURVE_CONFIG=/dev/null CURVE_TLS_DIR=/run/tls CURVE_TLS=off
small=(--chunk-size 1M --segment-size 2M)
iqn=iqn.2026-11.io.curve nqn=nqn.2026-12.io.curve nbd=/run/nbd.sock

await() {
  for _ in {1..300}; do "$@" >/dev/null 2>&1 && return; sleep 0.1; done
  "$@"
}

begin() { mkdir -p "/srv/curve/$1"/{images,shown} && cd "/srv/curve/$1"; }

serve() {
  curve-nbd serve --nbd-listen "unix:$nbd" "$@" 2>>/run/log &
  gateway=$!
  await curve-nbd status
}

create() { # NAME SIZE FLAG...
  curve-nbd volume create "$1" --size "$2" "${@:3}"
  mkdir -p "$(dirname "images/$1")"
  truncate -s "$2" "images/$1"
}

change() { # NAME COMMAND: of qemu-io, to the volume and to its image
  qemu-io -f raw -c "$2" "nbd+unix:///$1?socket=$nbd"
  qemu-io -f raw -c "$2" "images/$1"
}

writes=0
put() { # NAME OFFSET...: 8 KiB at each, in lines that occur nowhere else
  local offset
  for offset in "${@:2}"; do
    seq -f "write $((++writes)) line %0240g" 40 >"$nbd.data"
    change "$1" "write -s $nbd.data $offset 8k"
  done
}

put_large() { # NAME OFFSET: 136 KiB, of which a cluster writes the aligned 64 KiB to places
  seq -f "write $((++writes)) line %01000g" 140 >"$nbd.data"
  change "$1" "write -s $nbd.data $2 136k"
}

has_places() { put_large plain 2M && ls cluster/cs{1,2,3}/chunks/places/*; }

snapshot() { curve-nbd volume snapshot create "$1" && cp "images/${1%@*}" "images/$1"; }

rollback() { await curve-nbd volume snapshot rollback "$1" --discard && cp "images/$1" "images/${1%@*}"; }

show() { { echo "$*"; curve-nbd "$@" -o json; } >"shown/$(find shown -type f -size +0 | wc -l)"; }

volumes() {
  create plain 20M
  put plain 0 16380k 20472k
  create db/striped 4M --chunk-size 1M --segment-size 4M --stripe-unit 64K --stripe-count 4 --block-size 512 --iops 90000
  put db/striped 60k 1020k 3M
  change db/striped "write -z -u 64k 4k"
  curve-nbd target create $iqn:shared
  curve-nbd lun add $iqn:shared plain
  curve-nbd acl add $iqn:shared $iqn:host
  curve-nbd chap set $iqn:shared --user user --secret-file - <<<secret-of-the-user
}

layers() {
  create base 4M "${small[@]}"
  put base 0 1020k
  snapshot base@first
  put base 4k 3M
  snapshot base@second
  curve-nbd volume clone base@first clone
  cp images/base@first images/clone
  put clone 4k 2M
  put base 1M
  rollback base@first
  put base 8k
}

records() {
  curve-nbd target create $iqn:bound
  curve-nbd lun add $iqn:bound clone
  curve-nbd acl add $iqn:bound any
  curve-nbd chap set $iqn:bound --user user --initiator $iqn:host --secret-file - <<<secret-of-the-user
  curve-nbd volume allow db/ --client vm1 --read-only
  if ((release > 3)); then
    for name in open bound; do
      create nvme/$name 1M "${small[@]}"
      put nvme/$name 4k
      curve-nbd target create $nqn:$name
      curve-nbd lun add $nqn:$name nvme/$name
      curve-nbd acl add $nqn:$name $nqn:host
    done
    curve-nbd chap set $nqn:bound --user $nqn:host --initiator $nqn:host --secret-file - <<<DHHC-1:00:dGhlLXNlY3JldC1vZi10aGUtaG9zdC0zMi1ieXRlcy5f8wch:
  fi
  if ((release > 4)); then
    create single 1M "${small[@]}"
    put single 4k
    curve-nbd target create $iqn:single
    curve-nbd lun add $iqn:single single --single-id
    curve-nbd acl add $iqn:single $iqn:host
    curve-nbd chap set $iqn:single --user user --secret-file - <<<secret-of-the-user
  fi
}

show_all() {
  show volume list
  show target list
  [[ ! -e images/base ]] || show volume snapshot list base
}

# This one mostly waits, so it runs beside the others, with sockets of its own.
machine() {
  local CURVE_CONTROL=unix:/run/machine-control.sock nbd=/run/machine-nbd.sock
  begin machine
  serve --data-dir data
  volumes
  create recycled 2M "${small[@]}"
  put recycled 4k
  await curve-nbd volume rm recycled
  if ((release > 2)); then
    sleep 610 # a gateway begins its capacity history after 10 minutes
  fi
  show_all
  kill $gateway && wait $gateway
}

machine_with_snapshots() {
  begin machine-with-snapshots
  serve --data-dir data
  volumes
  layers
  records
  create scheduled 1M "${small[@]}"
  curve-nbd volume schedule set scheduled --every 24h --keep-last 2
  od -An -N32 -tx1 /dev/urandom >backup.key
  curve-nbd backup target add encrypted ./backups/encrypted --key-file backup.key
  for name in base@first base@second; do
    curve-nbd backup create $name --to ./backups/plain
    curve-nbd backup create $name --to encrypted
  done
  if ((release > 2)); then
    snapshot scheduled@auto-20260101-120000 # no schedule may take it for its own
    show volume snapshot list scheduled
  fi
  show_all
  show backup target list
  show volume allowed
  kill -9 $gateway
}

# Every copyset has a raft snapshot, and a log with more changes after it. Then all are killed.
killed_cluster() {
  begin killed-cluster
  curve-nbd cluster up --copysets 3 --base-port 19700
  serve --mds 127.0.0.1:19700 --owner gateway
  if ((release > 1)); then # each on one copyset: a state with links, one with layers, one with neither
    for name in reverted layered flat; do
      create $name 1M --chunk-size 1M --segment-size 1M
      put $name 0
    done
    snapshot layered@first
    snapshot reverted@first
    put reverted 4k
    snapshot reverted@second
    rollback reverted@first
    put layered 4k
    curve-nbd cluster speed fast
  fi
  volumes
  if ((release > 2)); then # once the cluster version allows it
    await has_places
    put_large plain 4092k
  fi
  for address in $(curve-nbd chunkserver list -o json | sed -n 's/.*"address": "\(.*\)".*/\1/p'); do
    ask "$address" snapshot 1 2 3
  done
  if ((release > 1)); then
    layers
    records
  fi
  put plain 4k 8M
  if ((release > 2)); then # places that only the log knows of, and a change of one that it names
    put_large plain 12284k
    put plain 12300k
    change plain "write -z -u 4100k 4k"
  fi
  show_all
  kill -9 $gateway $(sed -n 's/.*"pid": \([0-9]*\).*/\1/p' cluster/cluster.json)
}

# One copyset with more than 65,536 deleted volumes, and metadata from a backup that are not accepted yet.
restored_cluster() {
  begin restored-cluster
  local mds first second
  start_mds() {
    curve-nbd mds --data-dir mds --listen 127.0.0.1:19800 --replicas 1 --min-servers 1 --copysets 1 2>>/run/log &
    mds=$!
  }
  start_chunkserver() { curve-nbd chunkserver --data-dir "$1" --listen "127.0.0.1:$2" --peer-listen "127.0.0.1:$(($2 + 1))" 2>>/run/log & }
  export CURVE_MDS=127.0.0.1:19800
  start_mds
  start_chunkserver /srv/first 19810
  first=$!
  await curve-nbd cluster status
  serve --owner gateway
  create plain 2M "${small[@]}"
  put plain 0 1020k
  ask 127.0.0.1:19810 delete 65537
  # The log of the deletions takes megabytes. Push it out, and move the state to a new server.
  create scratch 2M "${small[@]}"
  for _ in {1..700}; do echo "write 0 1M"; done | qemu-io -f raw "nbd+unix:///scratch?socket=$nbd"
  await curve-nbd volume rm scratch --purge
  rm images/scratch
  ask 127.0.0.1:19810 snapshot 1
  start_chunkserver cs 19820
  second=$!
  await curve-nbd chunkserver maintain cs2 --for 0
  curve-nbd chunkserver retire cs1
  await sh -c 'curve-nbd chunkserver list | grep -w retired'
  kill $first && wait $first
  curve-nbd chunkserver forget cs1
  put plain 4k
  if ((release > 4)); then # the restore holds it in the recycle bin
    curve-nbd volume create held --size 1M "${small[@]}"
    curve-nbd volume rm held
  fi
  show volume list
  kill $gateway && wait $gateway
  curve-nbd mds backup metadata.backup
  kill $mds && wait $mds
  rm -r mds
  curve-nbd mds restore metadata.backup --data-dir mds
  start_mds
  await curve-nbd mds list
  kill $second $mds && wait $second $mds
  unset CURVE_MDS
}

has_masks() { # DIRECTORY: whether a chunk file there has format 3
  put_large trimmed 0 && change trimmed "write -z -u 4k 4k" && sleep 2 && grep -rqaP '^CurveChk\x03' "$1/chunks"
}

# The chunkserver in bulk/ is a second pool. All are killed during a move to it, with a lazy import that has failed.
cluster_with_pools() {
  begin cluster-with-pools
  local -x CURVE_MDS=127.0.0.1:19900
  local mds default bulk
  curve-nbd mds --data-dir mds --listen $CURVE_MDS --replicas 1 --min-servers 1 --copysets 1 2>>/run/log &
  mds=$!
  curve-nbd chunkserver --data-dir cs --listen 127.0.0.1:19910 --peer-listen 127.0.0.1:19911 2>>/run/log &
  default=$!
  await curve-nbd cluster status
  serve
  cp /run/tls/gateway-*.json .
  await sh -c 'curve-nbd gateway list | grep example'
  kill -9 $gateway # which stays an open problem
  serve --owner gateway
  await curve-nbd pool create bulk --replicas 1 --failure-domain disk
  curve-nbd chunkserver --pool bulk --data-dir bulk --listen 127.0.0.1:19920 --peer-listen 127.0.0.1:19921 2>>/run/log &
  bulk=$!
  await sh -c 'curve-nbd copyset list | grep -w cs2'
  create archive 2M "${small[@]}" --pool bulk
  put archive 0 1020k
  for name in moved moving trimmed; do
    create $name 4M "${small[@]}"
    put $name 0 2044k
  done
  curve-nbd volume move moved --pool bulk
  put moved 4k
  curve-nbd vhost add archive --serial stored-serial

  seq -f "source line %01011g" 4096 >images/imported
  printf '%s\n' "0 + 1" "0 0x350000 +" "0x351000 0xaf000 +" >/run/readable # all but a block outside the fingerprint
  nbdkit --readonly --unix /run/source.sock --filter=ddrescue file images/imported ddrescue-mapfile=/run/readable
  curve-nbd volume import --lazy "nbd+unix:///?socket=/run/source.sock" imported
  await sh -c 'curve-nbd task list | grep -w failed'

  await sh -c 'curve-nbd events | grep gateway-down'
  curve-nbd health mute gateway-down --for 1h

  await has_masks cs
  for name in archive moved; do show volume info $name; done
  kill -STOP $bulk
  curve-nbd volume move moving --pool bulk --detach
  sleep 2 # for the move to allocate the spare chunks of its first segment
  kill -9 $gateway $mds $default $bulk
}

# A volume with snapshots and a clone has moved to the pool bulk, whose replica count is rising from 1 to 2. It is
# mirrored to the store in secondary/, which lacks its last write. All are killed.
cluster_with_mirror() {
  local servers=() second=unix:/run/secondary-control.sock
  start() {
    curve-nbd "$@" 2>>/run/log &
    servers+=($!)
  }
  begin cluster-with-mirror/secondary
  CURVE_CONTROL=$second start serve --data-dir data --nbd-listen unix:/run/secondary.sock
  await curve-nbd status --control $second
  local -x CURVE_MDS=127.0.0.1:20000
  begin cluster-with-mirror
  start mds --data-dir mds --listen $CURVE_MDS --replicas 1 --min-servers 1 --copysets 1
  start chunkserver --data-dir cs --listen 127.0.0.1:20010 --peer-listen 127.0.0.1:20011
  await curve-nbd cluster status
  serve --owner crashed
  create left 1M "${small[@]}"
  qemu-io -f raw -c "write -P 0 0 4k" -c "sleep 5000" "nbd+unix:///left?socket=$nbd" &
  await sh -c 'curve-nbd volume clients | grep -w writing'
  kill -9 $gateway
  serve --owner gateway
  await curve-nbd volume rename left renamed # which notes that the former writer may return
  mv images/left images/renamed
  await curve-nbd pool create bulk --replicas 1 --failure-domain disk
  start chunkserver --pool bulk --data-dir bulk --listen 127.0.0.1:20020 --peer-listen 127.0.0.1:20021
  await sh -c 'curve-nbd copyset list | grep -w cs2'
  layers
  await curve-nbd volume move base --pool bulk
  put base 12k 2M
  snapshot base@moved
  put base 16k
  curve-nbd volume mirror set base --to "nbd+unix:///base?socket=/run/secondary.sock" --every 720h
  curve-nbd volume mirror sync base
  cp images/base* secondary/images
  put base 20k
  show volume snapshot list base
  (cd secondary && CURVE_CONTROL=$second show volume snapshot list base)
  start chunkserver --pool bulk --data-dir bulk2 --listen 127.0.0.1:20030 --peer-listen 127.0.0.1:20031
  await sh -c 'curve-nbd chunkserver list | grep -w "cs3.*online"'
  kill -STOP $!
  curve-nbd pool set bulk --replicas 2
  kill -9 $gateway "${servers[@]}"
}

trap 'tail -n 20 /run/log >&2' ERR
set -E
{
  machine &
  waiting=$!
  killed_cluster
  if ((release > 1)); then
    machine_with_snapshots
    restored_cluster
  fi
  if ((release > 3)); then
    cluster_with_pools
  fi
  if ((release > 4)); then
    cluster_with_mirror
  fi
  wait $waiting
} >/dev/null
sleep 1 # for the killed to end
cd /srv/curve
find . -maxdepth 4 -path "*/cluster/*.log" -delete
find . -type f -size +32M -exec fallocate --dig-holes {} \; # the unused parts of raft logs
tar --sparse --sort=name --owner=0 --group=0 --numeric-owner -cJf "$here/release-$release.tar.xz" -- *

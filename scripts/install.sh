#!/usr/bin/env bash
# Installs curve-nbd on this machine, or, with DESTDIR, into a directory for a package:
#
#   scripts/install.sh [--prefix DIR] [BINARY]     # /usr/local, bin/curve-nbd
#   scripts/install.sh [--prefix DIR] --uninstall
#
# The binary, the systemd units, the udev rules, completions for bash, zsh and fish and the
# manual page go below the prefix, settings into /etc/curve, where what is there already stays. A gateway that
# runs is replaced by a hand-over. Uninstalling leaves settings and volumes. If BINARY is for another
# architecture, NATIVE_BINARY writes the completions and the manual page.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

prefix=/usr/local uninstall='' binary=
while [[ $# -gt 0 ]]; do
  case $1 in
    --prefix) prefix=${2:?--prefix needs a directory} && shift ;;
    --prefix=*) prefix=${1#*=} ;;
    --uninstall) uninstall=yes ;;
    -h | --help) sed -n '2,/^set/{/^#/s/^# \?//p}' "$0"; exit 0 ;;
    -*) echo "install.sh: unknown option $1; see --help" >&2; exit 2 ;;
    *) binary=$1 ;;
  esac
  shift
done
[[ $prefix == /* ]] || { echo "install.sh: --prefix $prefix: give an absolute path" >&2; exit 2; }
prefix=${prefix%/}
: "${DESTDIR:=}" "${binary:=$here/../bin/curve-nbd}"

units=(curve-nbd.service curve-nbd-map.service)
wanted=(curve-nbd-map-retry.service curve-nbd-shutdown.service) # those units start them
servers=(curve-nbd-mds.service curve-nbd-chunkserver@.service)
users=$prefix/lib/sysusers.d/curve-nbd.conf
bin=$prefix/bin/curve-nbd
unit_dir=$prefix/lib/systemd/system
rule_dir=$prefix/lib/udev/rules.d
rules=(12-curve-nbd-guests.rules 60-curve-nbd.rules)
declare -A completions=(
  [bash]=$prefix/share/bash-completion/completions/curve-nbd
  [zsh]=$prefix/share/zsh/site-functions/_curve-nbd
  [fish]=/etc/fish/completions/curve-nbd.fish # it does not look below /usr/local
)
if [[ $prefix == /usr ]]; then # where Debian's packages have theirs
  completions[zsh]=/usr/share/zsh/vendor-completions/_curve-nbd
  completions[fish]=/usr/share/fish/vendor_completions.d/curve-nbd.fish
fi
manual=$prefix/share/man/man8/curve-nbd.8
monitoring=$prefix/share/curve-nbd/monitoring
cinder=$prefix/share/curve-nbd/cinder
etc=/etc/curve

# live: with systemd here, and for this machine.
live() { [[ -z $DESTDIR && -d /run/systemd/system ]]; }
reload_managers() {
  [[ -z $DESTDIR ]] || return 0
  if [[ -e /run/udev/control ]]; then udevadm control --reload; fi
  if live; then systemctl daemon-reload; fi
}
place() { install -D -m "$1" "$2" "$DESTDIR$3"; }

if [[ $uninstall ]]; then
  if live; then
    [[ ! -d $etc/servers ]] || { echo "install.sh: this machine belongs to a cluster: run \`curve-nbd cluster leave\` first" >&2; exit 1; }
    # Volumes that are in use stop it here.
    if [[ -x $bin ]]; then "$bin" unmap --all --missing-ok; fi
    systemctl disable --now "${units[@]}" "${wanted[@]}" 2>/dev/null || true
  fi
  for unit in "${units[@]}" "${wanted[@]}"; do rm -f "$DESTDIR$unit_dir/$unit"; done
  for unit in "${servers[@]}"; do rm -rf "$DESTDIR$unit_dir/$unit"{,.d}; done
  for file in "$bin" "$users" "${rules[@]/#/$rule_dir/}" "${completions[@]}" "$manual"; do rm -f "$DESTDIR$file"; done
  rm -rf "$DESTDIR$monitoring" "$DESTDIR$cinder"
  reload_managers
  exit 0
fi

[[ -x $binary ]] || { echo "install.sh: there is no program $binary: make build" >&2; exit 1; }
place 0755 "$binary" "$bin.new"
mv -f "$DESTDIR$bin.new" "$DESTDIR$bin" # one that runs keeps its file
for unit in "${units[@]}" "${wanted[@]}" "${servers[@]}"; do
  place 0644 /dev/null "$unit_dir/$unit"
  sed "s|@bindir@|$prefix/bin|" "$here/systemd/$unit" >"$DESTDIR$unit_dir/$unit"
done
for unit in "${servers[@]}"; do place 0644 "$here/systemd/server.conf" "$unit_dir/$unit.d/10-server.conf"; done
place 0644 "$here/systemd/sysusers.conf" "$users"
for rule in "${rules[@]}"; do place 0644 "$here/udev/$rule" "$rule_dir/$rule"; done
install -D -m 0644 -t "$DESTDIR$monitoring" "$here"/monitoring/*
place 0644 "$here/cinder/pyproject.toml" "$cinder/pyproject.toml"
install -D -m 0644 -t "$DESTDIR$cinder/curve_cinder" "$here"/cinder/curve_cinder/*.py
for shell in "${!completions[@]}"; do
  place 0644 /dev/null "${completions[$shell]}"
  "${NATIVE_BINARY:-$binary}" completion "$shell" >"$DESTDIR${completions[$shell]}"
done
place 0644 /dev/null "$manual"
"${NATIVE_BINARY:-$binary}" man >"$DESTDIR$manual"
for file in curve-nbd.yaml curvetab; do
  [[ -e $DESTDIR$etc/$file ]] || place 0644 "$here/etc/$file" "$etc/$file"
done
reload_managers
if live; then systemd-sysusers "$users"; fi
if live && systemctl --quiet is-active curve-nbd.service; then
  systemctl reload curve-nbd.service
  systemctl start curve-nbd-shutdown.service
elif live; then
  echo "installed; start it, now and at boot, with: systemctl enable --now ${units[*]}"
fi

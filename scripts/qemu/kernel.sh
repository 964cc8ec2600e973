# Sourced by the scripts that make QEMU guests. They define failed, and run at the top of the tree.

# unpack_kernel PACKAGE DIR unpacks a kernel of Debian into DIR, once. It is not installed.
unpack_kernel() (
  mkdir -p "${2%/*}"
  exec 9>"$2.lock"
  flock 9
  [[ ! -d $2 ]] || exit 0
  fresh=$(mktemp -d "$2.XXXXXX")
  trap 'rm -rf "$fresh"' EXIT
  download() {
    # The package of that name is empty and needs the one of today's kernel.
    package=$(apt-cache depends "$1" | sed -n 's/^ *Depends: \(linux-image-[0-9]\)/\1/p' | head -n 1)
    [[ -n $package ]] || { echo "apt knows no $1"; return 1; }
    (cd "$fresh" && apt-get download -q "$package")
  }
  # Package lists are missing in a fresh container and stale in an old one.
  if ! download "$1" >"$fresh/log" 2>&1; then
    { apt-get update -q && download "$1"; } >"$fresh/log" 2>&1 || failed "cannot download a kernel: $(tail -n 1 "$fresh/log")"
  fi
  dpkg-deb -x "$fresh"/*.deb "$fresh"
  rm "$fresh"/*.deb "$fresh/log"
  [[ -e $fresh/lib ]] || ln -s usr/lib "$fresh/lib"
  rm -rf "$fresh"/lib/modules/*/kernel/{sound,drivers/{gpu,media,net/{ethernet,wireless}}} # depmod would unpack them all
  depmod -b "$fresh" "$(ls "$fresh/lib/modules")"
  mv "$fresh" "$2"
)

# copy_modules KERNEL DIR MODULE... copies modules to DIR, numbered in the order in which they need each other.
copy_modules() {
  local n=100 file name
  while read -r _ file _; do
    name=$(basename "$file" .xz) n=$((n + 1))
    compgen -G "$2/*-$name" >/dev/null || xz -dcf "$file" >"$2/$n-$name"
  done < <(modprobe -d "$1" -S "$(ls "$1/lib/modules")" --show-depends -a "${@:3}" | grep '^insmod ')
}

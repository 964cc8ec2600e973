#!/usr/bin/env bash
# Builds packages of what install.sh installs, and prints their paths:
#
#   scripts/package.sh DIRECTORY deb|rpm|tar|proxmox...
#
# GOARCH chooses the architecture. VERSION overrides that of the sources, also in the program, COMPRESSION how a .deb is
# compressed (xz), and MAINTAINER who answers for the packages. BINARY is packed rather than built.
set -euo pipefail
cd "$(dirname "$0")/.."
[[ $# -ge 2 ]] || { echo "usage: scripts/package.sh DIRECTORY deb|rpm|tar|proxmox..." >&2; exit 2; }
out=$1
shift

if [[ -z ${VERSION:-} ]]; then
  VERSION=$(sed -n 's/^const Number = "\(.*\)"$/\1/p' backend/version/program.go)
  # The date and the number of commits make each later build of one version an upgrade.
  if git rev-parse HEAD &>/dev/null; then
    VERSION+=+git$(git log -1 --format=%cd --date=format:%Y%m%d).$(git rev-list --count HEAD).$(git rev-parse --short=8 HEAD)
  fi
fi
GOARCH=$(go env GOARCH) native=$(go env GOHOSTARCH)
SOURCE_DATE_EPOCH=$(git log -1 --format=%ct 2>/dev/null || date +%s) # the same sources make the same package
export GOARCH SOURCE_DATE_EPOCH CGO_ENABLED=0 VERSION=${VERSION#v} MAINTAINER=${MAINTAINER:-the curve-nbd authors}

# nfpm is no tool of go.mod, which would pass its many modules on to the users of our library.
nfpm_version=v2.45.2
nfpm=$PWD/.cache/nfpm-$nfpm_version/nfpm
[[ -x $nfpm ]] || GOARCH=$native GOBIN=${nfpm%/*} go install "github.com/goreleaser/nfpm/v2/cmd/nfpm@$nfpm_version"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
umask 022
build() { go build -trimpath -ldflags="-s -w -X $(go list -m)/backend/version.stamp=$VERSION" -o "$1" ./cmd/curve-nbd; }
binary=${BINARY:-$work/curve-nbd}
[[ -n ${BINARY:-} ]] || build "$binary"
if [[ $GOARCH != "$native" ]]; then
  export NATIVE_BINARY=$work/native
  GOARCH=$native build "$NATIVE_BINARY"
fi

copy_docs() {
  find README.md CHANGELOG.md CONTRIBUTING.md DESIGN.md docs -name '*.md' -exec install -D -m 0644 {} "$1/{}" \;
  scripts/notices.sh >"$1/THIRD-PARTY-NOTICES"
}

with_nfpm() { # with_nfpm FORMAT FILE
  local root=$work/$1 doc=$work/$1/usr/share/doc/curve-nbd
  DESTDIR=$root scripts/install.sh --prefix /usr "$binary"
  # The program edits the files in /etc/curve. As configuration files of the package, they would
  # make dpkg ask questions at an upgrade, so the package's scripts create them if they are missing.
  mv "$root"/etc/curve/* "$root/usr/share/curve-nbd/"
  rmdir "$root/etc/curve"
  copy_docs "$doc"
  if [[ $1 == deb ]]; then
    install -m 0644 scripts/debian/copyright "$doc"
  else
    install -m 0644 LICENSE "$doc"
    mv "$root"/usr/share/zsh/{vendor-completions,site-functions}
  fi
  {
    sed "s|@compression@|${COMPRESSION:-xz}|" scripts/nfpm.yaml
    (cd "$root" && find . -type f -printf "  - {dst: '/%P', src: '$root/%P'}\n" -o -path '*curve-nbd*' -printf "  - {dst: '/%P', type: dir}\n") | LC_ALL=C sort
  } >"$work/nfpm.yaml"
  "$nfpm" package --config "$work/nfpm.yaml" --packager "$1" --target "$2" >&2
}

tarball() { # tarball FILE: it has the layout of a checkout, so that install.sh works in it
  local name=curve-nbd-$VERSION
  install -D -m 0755 "$binary" "$work/$name/bin/curve-nbd"
  cp -r --parents LICENSE scripts/{install.sh,etc,monitoring,systemd,udev} scripts/cinder/{pyproject.toml,curve_cinder/*.py} "$work/$name"
  copy_docs "$work/$name"
  tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$name" | gzip -n >"$1"
}

mkdir -p "$out"
for format; do
  file=$out/curve-nbd_${VERSION}_$GOARCH.${format/tar/tar.gz}
  case $format in
    deb | rpm) with_nfpm "$format" "$file" ;;
    tar) tarball "$file" ;;
    proxmox)
      file=$out/curve-nbd-proxmox_${VERSION}_all.deb
      "$nfpm" package --config scripts/proxmox/nfpm.yaml --packager deb --target "$file" >&2
      ;;
    *) echo "package.sh: unknown format $format: use deb, rpm, tar or proxmox" >&2; exit 2 ;;
  esac
  echo "$file"
done

# scripts/package.sh sets the variables and appends the list of files.
name: curve-nbd
version: ${VERSION}
version_schema: none
arch: ${GOARCH}
maintainer: ${MAINTAINER}
license: Apache-2.0
section: admin
priority: optional
description: |-
  Replicated block storage over NBD and iSCSI
  curve-nbd keeps thin volumes in a directory, on its own raft cluster or on a
  CurveBS cluster. It serves them over NBD, over iSCSI and as block devices of
  the kernel, which outlive the gateway's restarts and upgrades.
deb:
  compression: @compression@
rpm:
  buildhost: localhost
  compression: xz
overrides:
  deb:
    depends: [init-system-helpers (>= 1.52), kmod, mount]
    recommends: [udev]
    scripts: {postinstall: scripts/debian/postinst, preremove: scripts/debian/prerm, postremove: scripts/debian/postrm}
  rpm:
    depends: [kmod, systemd, util-linux]
    # prerm also understands rpm's arguments.
    scripts: {postinstall: scripts/rpm/post, preremove: scripts/debian/prerm, postremove: scripts/rpm/postun}
contents:

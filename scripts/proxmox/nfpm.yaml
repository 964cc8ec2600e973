# scripts/package.sh sets the variables.
name: curve-nbd-proxmox
version: ${VERSION}
version_schema: none
arch: all
maintainer: ${MAINTAINER}
license: Apache-2.0
section: admin
priority: optional
description: |-
  Experimental storage plugin of curve-nbd for Proxmox VE
  It keeps the disks of virtual machines and containers in curve-nbd.
depends: [curve-nbd (>= 0.6.0), libjson-perl, libpve-storage-perl (>= 8), udev]
deb:
  triggers:
    # This has Proxmox restart its services, which load plugins only at their start.
    activate_noawait: [pve-api-updates]
contents:
  - {dst: /usr/share/perl5/PVE/Storage/Custom/CurvePlugin.pm, src: scripts/proxmox/CurvePlugin.pm, file_info: {mode: 0644}}
  - {dst: /usr/share/doc/curve-nbd-proxmox/copyright, src: scripts/debian/copyright, file_info: {mode: 0644}}

package attachinfo

import (
	"encoding/xml"
	"fmt"
	"regexp"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

var virtioDisks = regexp.MustCompile(`^vd[a-z]{1,3}$`)

// Libvirt returns a disk element whose target is device, and notes on what else the domain needs.
func Libvirt(r Route, device string) (disk string, notes []string, _ error) {
	if !virtioDisks.MatchString(device) {
		return "", nil, plain.UsageErrorf("--device %q: name a virtio disk, such as vdb", device)
	}
	var b strings.Builder
	line := func(format string, values ...string) {
		escaped := make([]any, len(values))
		for i, v := range values {
			var text strings.Builder
			_ = xml.EscapeText(&text, []byte(v)) // a Builder never fails
			escaped[i] = text.String()
		}
		fmt.Fprintf(&b, format+"\n", escaped...)
	}
	if r.Via == Vhost { // libvirt allows no <readonly/> here; the gateway tells the guest
		line("<disk type='vhostuser' device='disk' snapshot='no'>\n  <driver name='qemu' type='raw'/>")
		line("  <source type='unix' path='%s'>\n    <reconnect enabled='yes' timeout='1'/>\n  </source>", r.Socket)
		line("  <target dev='%s' bus='virtio'/>\n</disk>", device)
		return b.String(), []string{
			"QEMU's user must be in the group of `vhost add --group`, such as kvm: otherwise the domain waits for ever when it starts",
			"the domain needs <memoryBacking><source type='memfd'/><access mode='shared'/></memoryBacking>",
			"libvirt 9.0 turns reconnecting off for a disk that it hot-plugs: to outlive a crash of the gateway, the domain must be started with the disk",
		}, nil
	}
	line("<disk type='network' device='disk'>\n  <driver name='qemu' type='raw' cache='none' discard='unmap' error_policy='stop'/>")
	if r.Via == ISCSI {
		line("  <source protocol='iscsi' name='%s/%s'>", r.Target, fmt.Sprint(r.LUN))
	} else {
		line("  <source protocol='nbd' name='%s' tls='%s'>", r.Volume, map[bool]string{false: "no", true: "yes"}[r.TLS])
		line("    <reconnect delay='%s'/>", fmt.Sprint(reconnectDelay))
		notes = append(notes, "libvirt before 9.2 ignores <reconnect>: a crash of the gateway then pauses the guest until `virsh resume`")
	}
	if r.Socket != "" {
		line("    <host transport='unix' socket='%s'/>", r.Socket)
	} else {
		line("    <host name='%s' port='%s'/>", r.Host, r.Port)
	}
	if r.Initiator != "" {
		line("    <initiator><iqn name='%s'/></initiator>", r.Initiator)
	}
	if r.User != "" {
		line("    <auth username='%s'><secret type='iscsi' usage='%s'/></auth>", r.User, r.Target)
		notes = append(notes, fmt.Sprintf("libvirt needs the CHAP secret of %q, with the usage %s: see `virsh secret-define`", r.User, r.Target))
	}
	if r.TLS {
		notes = append(notes, "nbd_tls_x509_cert_dir in libvirt's qemu.conf must be the directory that `curve-nbd cert client NAME` writes", allowNote(r))
	}
	line("  </source>")
	if r.ReadOnly {
		line("  <readonly/>")
	}
	if r.BlockSize != 0 {
		line("  <blockio logical_block_size='%s' physical_block_size='4096'/>\n  <serial>%s</serial>", fmt.Sprint(r.BlockSize), r.Serial)
	}
	line("  <target dev='%s' bus='virtio'/>\n</disk>", device)
	return b.String(), notes, nil
}

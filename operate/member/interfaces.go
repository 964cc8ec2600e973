package member

import (
	"encoding/binary"
	"net"
	"net/netip"
	"os"
	"strings"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// ownAddress is an address of this machine that other machines could reach.
type ownAddress struct {
	netip.Prefix
	device string
	// lasts says that the address was configured by hand. Others come from DHCP or from a router, and have a lifetime.
	// temporary ones are for privacy in IPv6, and end within days.
	lasts, temporary bool
	// onCard says that the device is a network card, and no bridge of containers. isDefault: it has the default route.
	onCard, isDefault bool
}

// ownAddresses asks the kernel, since package net does not report an address's lifetime.
func ownAddresses() (all []ownAddress) {
	dump, _ := syscall.NetlinkRIB(unix.RTM_GETADDR, unix.AF_UNSPEC)
	messages, _ := syscall.ParseNetlinkMessage(dump)
	routed := defaultDevice()
	for _, m := range messages {
		attributes, err := syscall.ParseNetlinkRouteAttr(&m)
		if m.Header.Type != unix.RTM_NEWADDR || err != nil {
			continue
		}
		// The message begins with struct ifaddrmsg: family, prefix length, flags, scope, and the index of the device.
		bits, flags := int(m.Data[1]), m.Data[2]
		device, err := net.InterfaceByIndex(int(binary.NativeEndian.Uint32(m.Data[4:])))
		var ip netip.Addr
		for _, a := range attributes { // on a point-to-point link, IFA_ADDRESS is the other end
			if a.Attr.Type == unix.IFA_LOCAL || a.Attr.Type == unix.IFA_ADDRESS && !ip.IsValid() {
				ip, _ = netip.AddrFromSlice(a.Value)
			}
		}
		if err == nil && ip.IsGlobalUnicast() && device.Flags&net.FlagUp != 0 && flags&(unix.IFA_F_DEPRECATED|unix.IFA_F_DADFAILED) == 0 {
			all = append(all, ownAddress{
				Prefix: netip.PrefixFrom(ip, bits), device: device.Name, lasts: flags&unix.IFA_F_PERMANENT != 0, temporary: ip.Is6() && flags&unix.IFA_F_TEMPORARY != 0,
				onCard: exists("/sys/class/net/" + device.Name + "/device"), isDefault: device.Name == routed,
			})
		}
	}
	return all
}

// defaultDevice returns the device of the default route, for IPv4 if there is one, or "".
func defaultDevice() string {
	proc, _ := procfs.NewDefaultFS()
	routes, _ := proc.NetRoute()
	for _, r := range routes {
		if r.Destination == 0 && r.Mask == 0 {
			return r.Iface
		}
	}
	table, _ := os.ReadFile("/proc/net/ipv6_route")
	for line := range strings.Lines(string(table)) { // the second field is the length of the prefix
		if f := strings.Fields(line); len(f) == 10 && f[1] == "00" && f[9] != "lo" {
			return f[9]
		}
	}
	return ""
}

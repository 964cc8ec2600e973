package handover

import (
	"os"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/vhost"
)

// Client connections are sent in the list of devices. Each is a pseudo-device whose name is a prefix followed by its
// state. A successor closes any device that it does not recognize, so such a client just reconnects.
const (
	clientMark, guestMark = "nbd-client ", "vhost-client/1 "
	// maxHanded is the longest list that any successor accepts.
	maxHanded = 4095
)

// list returns the devices and connections to send. It leaves out the clients that exceed the limits.
func (s State) list() []device.Handed {
	list := slices.Clone(s.Devices)
	add := func(name string, files ...*os.File) {
		if len(name) <= kernel.MaxBackend && len(list) < maxHanded {
			list = append(list, device.Handed{Backend: name, Sockets: files})
		}
	}
	for _, g := range s.Guests {
		add(guestMark+g.Volume, g.Files...)
	}
	for _, c := range s.Clients {
		add(clientMark+c.State, c.Socket)
	}
	return list
}

// stateOf undoes list.
func stateOf(list []device.Handed) (s State) {
	for _, h := range list {
		if state, isClient := strings.CutPrefix(h.Backend, clientMark); isClient && len(h.Sockets) == 1 {
			s.Clients = append(s.Clients, nbd.Handed{Socket: h.Sockets[0], State: state})
		} else if volume, isGuest := strings.CutPrefix(h.Backend, guestMark); isGuest {
			s.Guests = append(s.Guests, vhost.Handed{Volume: volume, Files: h.Sockets})
		} else {
			s.Devices = append(s.Devices, h)
		}
	}
	return s
}

// CloseClients closes this process's copies of the clients' sockets.
func (s State) CloseClients() {
	for _, c := range s.Clients {
		_ = c.Socket.Close()
	}
	for _, g := range s.Guests {
		g.Close()
	}
}

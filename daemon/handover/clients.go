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

// The connections of clients travel in the list of devices, each as a device whose name is a mark and its state. A
// successor of release 3 closes the devices that it does not know, so those clients just reconnect.
const (
	clientMark, guestMark = "nbd-client ", "vhost-client/1 "
	// maxHanded is the longest list that any successor accepts.
	maxHanded = 4095
)

// list returns all that is to be sent. It leaves out the clients that do not fit.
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

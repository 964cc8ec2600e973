package handover

import (
	"os"
	"strings"

	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/device"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// The connections of NBD clients travel in the list of devices, each as a device whose name is clientMark and its
// state. A successor of release 3 closes the devices that it does not know, so those clients just reconnect.
const (
	clientMark = "nbd-client "
	// maxHanded is the longest list that any successor accepts.
	maxHanded = 4095
)

// withClients appends clients to a list of devices. It closes those that do not fit.
func withClients(list []device.Handed, clients []nbd.Handed) []device.Handed {
	for _, c := range clients {
		if name := clientMark + c.State; len(name) <= kernel.MaxBackend && len(list) < maxHanded {
			list = append(list, device.Handed{Backend: name, Sockets: []*os.File{c.Socket}})
		} else {
			_ = c.Socket.Close()
		}
	}
	return list
}

// splitClients undoes withClients.
func splitClients(list []device.Handed) (devices []device.Handed, clients []nbd.Handed) {
	for _, h := range list {
		if state, isClient := strings.CutPrefix(h.Backend, clientMark); isClient && len(h.Sockets) == 1 {
			clients = append(clients, nbd.Handed{Socket: h.Sockets[0], State: state})
		} else {
			devices = append(devices, h)
		}
	}
	return devices, clients
}

// CloseClients closes this process's copies of the clients' sockets.
func (s State) CloseClients() {
	for _, c := range s.Clients {
		_ = c.Socket.Close()
	}
}

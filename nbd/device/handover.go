package device

import (
	"os"
	"slices"
	"sync"
)

// Handed has the sockets of a device on their way from one gateway to another. The kernel
// does not notice: what it sends meanwhile waits in the sockets.
type Handed struct {
	// Backend is the mapping's identifier in the kernel.
	Backend string
	Sockets []*os.File
}

func closeHanded(list []Handed) {
	for _, h := range list {
		for _, f := range h.Sockets {
			_ = f.Close()
		}
	}
}

// HandOver closes the manager, and returns the sockets of its devices. All requests that
// were read from them are answered.
func (m *Manager) HandOver() []Handed {
	all := m.stopAll()
	handed := make([]Handed, len(all))
	var detaching sync.WaitGroup
	for i, d := range all {
		<-d.keeperDone
		if d.record.Ioctl {
			continue // Close disconnects it
		}
		detaching.Go(func() { handed[i] = Handed{Backend: d.record.Backend, Sockets: d.detachSockets()} })
	}
	detaching.Wait()
	_ = m.Close()
	return slices.DeleteFunc(handed, func(h Handed) bool { return h.Backend == "" })
}

// detachSockets ends the serving of a device, and returns its sockets.
func (m *mapping) detachSockets() []*os.File {
	links := m.served()
	files := make([]*os.File, len(links))
	var detaching sync.WaitGroup
	for i, a := range links {
		detaching.Go(func() { files[i] = a.Detach() })
	}
	detaching.Wait()
	return slices.DeleteFunc(files, func(f *os.File) bool { return f == nil })
}

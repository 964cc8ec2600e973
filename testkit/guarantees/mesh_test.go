package guarantees

import (
	"slices"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// neighbours are the targets of a cell that forward to each other.
type neighbours struct {
	// records are those of their MDS group. They are private, or the gateways of all cells would link.
	records backend.RecordStore
	meshes  []*multipath.Mesh
}

func newNeighbours(t *testing.T) *neighbours {
	home, err := embedded.OpenMemory(embedded.Options{Log: quiet})
	must(t, err)
	t.Cleanup(func() { home.Close() })
	return &neighbours{records: home.Meta()}
}

// join opens a machine's port for other gateways.
func (n *neighbours) join(m *machine, cluster string) (_ *multipath.Mesh, leave func()) {
	l := listenTCP(m)
	mesh := &multipath.Mesh{
		Name: m.name, Host: m.name, Cluster: cluster, Addresses: of(l.Addr().String()), Dial: new(cable).dial, Scale: func() timing.Scale { return 1 },
	}
	var serving sync.WaitGroup
	serving.Go(func() { mesh.Serve(l) })
	n.meshes = append(n.meshes, mesh)
	return mesh, func() {
		n.meshes = slices.DeleteFunc(n.meshes, func(other *multipath.Mesh) bool { return other == mesh })
		l.Close()
		serving.Wait()
	}
}

// awaitLinks returns when each gateway gets answers from all others.
func (n *neighbours) awaitLinks(c *cell) {
	for _, from := range n.meshes {
		for _, to := range n.meshes {
			eventually(c, func() error { return errorOf(from.Drain(c.ctx, to.Name, nil)) })
		}
	}
}

// haveAUnit reports whether a gateway owns a unit, or is passing one on.
func (n *neighbours) haveAUnit(c *cell) bool {
	return slices.ContainsFunc(n.meshes, func(m *multipath.Mesh) bool {
		owned, err := m.Drain(c.ctx, "", nil)
		must(c, err)
		return len(owned) > 0
	})
}

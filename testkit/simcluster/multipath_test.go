//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"sync/atomic"
	"time"

	exports "github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/iscsi/registry"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/nvme/target"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const (
	sharedVolume, sharedSubsystem = "shared", "nqn.2026-12.io.curve:shared"
	initiatorHost                 = "10.0.4.1"
	// pathTimeout is how long the initiator waits for an answer to an admin command.
	pathTimeout = 1500 * time.Millisecond
)

// multipathModel is a volume that both gateways serve over NVMe, and an initiator that chooses its path as Linux does.
type multipathModel struct {
	*nemesis
	initiator *virtual.Process
	exports   [2]*exports.Gateway
	paths     [2]atomic.Pointer[hostPath]
	// writes counts those that were acknowledged and read back.
	writes atomic.Uint64
}

// hostPath is a controller of the initiator, with its ANA state.
type hostPath struct {
	*nvmetest.Controller
	state byte
}

const optimized, nonOptimized, inaccessible = 1, 2, 3

// pathError is a status after which hosts repeat the command.
const pathError = nvmetest.Failure(0x300)

func startMultipath(n *nemesis) (*multipathModel, error) {
	m := &multipathModel{nemesis: n, initiator: n.net.Start(initiatorHost)}
	r := registry.New(n.meta, registry.Options{Logger: n.log})
	defer r.Close()
	spec := volumeSpec(sharedVolume, 4*chunkBytes, 4*chunkBytes)
	spec.Geometry.BlockSize = 512
	var errs [4]error
	_, errs[0] = n.meta.CreateVolume(n.life, spec)
	_, errs[1] = r.Create(n.life, sharedSubsystem, "")
	_, errs[2] = r.AddUnit(n.life, sharedSubsystem, registry.Unit{Volume: sharedVolume, Number: 1})
	_, errs[3] = r.Allow(n.life, sharedSubsystem, registry.AnyInitiator, nil)
	for i := range m.paths {
		m.serve(i)
		n.tasks.Go(func() { m.keepConnected(i) })
	}
	n.tasks.Go(m.writeAndCheck)
	return m, errors.Join(errs[:]...)
}

// serve runs the NVMe front end in the process of a gateway.
func (m *multipathModel) serve(i int) {
	g := m.gateways[i].Load()
	e, r := exports.New(g.meta, g.chunks, exports.Options{Owner: g.host, Logger: g.log}), registry.New(g.meta, registry.Options{Logger: g.log})
	s := target.NewServer(e, r, target.Options{Shared: g.meta, PortalGroup: uint16(i + 1), Logger: g.log})
	m.exports[i] = e
	listener := g.net.Listen(4420)
	m.tasks.Go(func() {
		_ = s.Serve(listener) // it fails when the process dies
		_, _, _ = e.Close(g.life), s.Shutdown(g.life), r.Close()
	})
}

func (m *multipathModel) attach(i int, name string) (*nvmetest.Controller, error) {
	return nvmetest.Host{Address: gatewayHost(i) + ":4420", Subsystem: sharedSubsystem, Name: name, Dial: func(address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(m.life, pathTimeout)
		defer cancel()
		conn, err := m.initiator.Dial(ctx, address)
		if err == nil {
			err = conn.SetDeadline(time.Now().Add(10 * time.Second))
		}
		return conn, err
	}}.Attach(1)
}

func (m *multipathModel) keepConnected(i int) {
	const logANA, stateAt = 0x0c, 32
	for waits.Sleep(m.life, time.Second) {
		c, err := m.attach(i, "")
		if err != nil {
			continue
		}
		_ = c.Queues[1].SetDeadline(time.Time{})
		for log := make([]byte, 64); err == nil && waits.Sleep(m.life, 100*time.Millisecond); {
			_ = c.Queues[0].SetDeadline(time.Now().Add(pathTimeout))
			_, err = c.Queues[0].Do(nvmetest.Log(logANA, log))
			m.paths[i].Store(&hostPath{c, log[stateAt]})
		}
		m.paths[i].Store(nil)
		c.Close()
	}
}

// pathWith returns a path in some state, and the number of its gateway.
func (m *multipathModel) pathWith(states ...byte) (*hostPath, int) {
	for _, state := range states {
		for i := range m.paths {
			if p := m.paths[i].Load(); p != nil && p.state == state {
				return p, i
			}
		}
	}
	return nil, -1
}

// do repeats a command on the best path until it succeeds, and says whether the run goes on.
func (m *multipathModel) do(c nvmetest.Command) bool {
	for waits.Sleep(m.life, 50*time.Millisecond) {
		if p, _ := m.pathWith(optimized, nonOptimized); p != nil {
			switch _, err := p.Queues[1].Do(c); {
			case err == nil:
				return true
			case err == nvmetest.ErrInaccessible || err == pathError:
			case errors.As(err, new(nvmetest.Failure)):
				m.violate("the initiator gets an error: %v", err)
			default:
				p.Close()
			}
		}
	}
	return false
}

// writeAndCheck overwrites a few blocks in turn, and first checks that no older write has landed on them.
func (m *multipathModel) writeAndCheck() {
	var blocks [4][blockBytes]byte
	for got := make([]byte, blockBytes); ; m.writes.Add(1) {
		i := int64(m.writes.Load()) % int64(len(blocks))
		if !m.do(nvmetest.Read(1, i*chunkBytes, got)) {
			return
		} else if !bytes.Equal(got, blocks[i][:]) {
			m.violate("block %d has write %x instead of %x", i, got[:8], blocks[i][:8])
		}
		binary.BigEndian.PutUint64(blocks[i][:], m.writes.Load()+1)
		m.do(nvmetest.Write(1, i*chunkBytes, blocks[i][:]))
	}
}

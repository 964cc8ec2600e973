//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

var errLateWrite = errors.New("a write that its host had given up has landed on newer data")

// pathHost is an NVMe host with a controller at each gateway. It chooses and gives up its paths as Linux does.
type pathHost struct {
	*fabric
	number  int
	process *virtual.Process
	paths   [3]atomic.Pointer[hostController]
	// insists is the number of a gateway, plus 1, that it uses whenever it can.
	insists atomic.Int32
	// longest is the longest that a command has taken, and rounds counts the blocks that it has checked and overwritten.
	longest, rounds atomic.Int64
}

type hostController struct {
	*nvmetest.Controller
	log atomic.Pointer[[]byte]
}

func (c *hostController) state(namespace int) byte { return (*c.log.Load())[32+36*(namespace-1)] }

func (h *pathHost) address() string { return fmt.Sprintf("10.0.4.%d", h.number+1) }

func (h *pathHost) keepConnected(i int) {
	host := nvmetest.Host{Address: attachHost(i) + ":4420", Subsystem: sharedSubsystem, Name: fmt.Sprint(nvmetest.DefaultName, h.number)}
	host.Dial = func(address string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(h.life, pathTimeout)
		defer cancel()
		conn, err := h.process.Dial(ctx, address)
		if err == nil {
			err = conn.SetDeadline(time.Now().Add(2 * pathTimeout))
		}
		return conn, err
	}
	for pause := time.Duration(i) * 200 * time.Millisecond; waits.Sleep(h.life, pause); pause = time.Second {
		if c, err := host.Attach(1); err == nil {
			_ = c.Queues[1].SetDeadline(time.Time{})
			h.watch(i, &hostController{Controller: c})
			h.paths[i].Store(nil)
			c.Close()
		}
	}
}

// watch reads the states of a controller until it gets no answer. Only the first host asks for events, and so answers pings.
func (h *pathHost) watch(i int, c *hostController) {
	const logANA, opEvent, event, read = 0x0c, 0x0c, 1, 2
	admin := c.Queues[0]
	if h.number == 0 {
		admin.Add(event, nvmetest.Command{Opcode: opEvent})
	}
	for range waits.NowAndTicks(h.life, 100*time.Millisecond) {
		log := make([]byte, 512)
		_ = admin.SetDeadline(time.Now().Add(pathTimeout))
		admin.Add(read, nvmetest.Log(logANA, log))
		for id := uint16(0); id != read; {
			var err error
			if id, _, err = admin.Await(); err != nil {
				return
			} else if id == event {
				admin.Add(event, nvmetest.Command{Opcode: opEvent})
			}
		}
		c.log.Store(&log)
		h.paths[i].Store(c)
	}
}

// choose returns the path for a namespace, and the number of its gateway.
func (h *pathHost) choose(namespace int) (best *hostController, gateway int) {
	least := byte(inaccessible)
	for i := range h.paths {
		if c := h.paths[i].Load(); c != nil && c.state(namespace) != inaccessible && int(h.insists.Load()) == i+1 {
			return c, i
		} else if c != nil && c.state(namespace) < least {
			best, gateway, least = c, i, c.state(namespace)
		}
	}
	return best, gateway
}

// do repeats a command until it succeeds, and says whether the run goes on.
func (h *pathHost) do(command nvmetest.Command) bool {
	for began := time.Now(); waits.Sleep(h.life, 20*time.Millisecond); {
		c, _ := h.choose(int(command.Namespace))
		if c == nil {
			continue
		}
		switch _, err := c.Queues[1].Do(command); {
		case err == nil:
			h.longest.Store(max(h.longest.Load(), int64(time.Since(began))))
			return true
		case err == nvmetest.ErrInaccessible || err == pathError:
		case errors.As(err, new(nvmetest.Failure)):
			h.fail(fmt.Errorf("host %d gets an error: %w", h.number, err))
		default:
			c.Close()
		}
	}
	return false
}

// work overwrites two blocks of its own in the first namespace, and first checks that no older write has landed on them.
func (h *pathHost) work() {
	var blocks [2][blockBytes]byte
	for got := make([]byte, blockBytes); ; h.rounds.Add(1) {
		round := h.rounds.Load()
		block, at := blocks[round%2][:], (2*int64(h.number)+round%2)*chunkBytes
		if round >= 2 && !h.do(nvmetest.Read(1, at, got)) {
			return
		} else if !bytes.Equal(got, block) {
			h.fail(fmt.Errorf("%w: host %d reads its write %x instead of %x", errLateWrite, h.number, got[:8], block[:8]))
		}
		binary.BigEndian.PutUint64(block, uint64(round+1))
		h.do(nvmetest.Write(1, at, block))
	}
}

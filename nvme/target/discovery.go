package target

import (
	"io"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/gateway/multipath"
	"github.com/opencurve/curve-nbd/internal/nqn"
	"github.com/opencurve/curve-nbd/nvme/internal/wire"
)

// portalsLast is how long a controller reuses the list of portals. A host reads the log in many pieces.
const portalsLast = time.Second

// discoveryLog is a page with an entry for each portal of each subsystem that admits the host. A last entry
// describes the discovery controller itself, and tells hosts that they may stay connected to it.
type discoveryLog struct {
	subsystems []string
	portals    []multipath.Portal
	listed     time.Time
	// events is the value of events.count when the portals were listed.
	events uint64
	// generation tells the host that the log has changed between two pieces.
	generation uint64
}

// discover brings the log of a discovery controller up to date.
func (c *controller) discover() *discoveryLog {
	l := &c.discovery
	var subsystems []string
	for _, t := range c.server.registry.Targets() {
		if _, allowed := t.Sees(c.host); allowed && t.IsSubsystem() {
			subsystems = append(subsystems, t.Name)
		}
	}
	portals := l.portals
	if events := c.events.count(); events != l.events || time.Since(l.listed) > portalsLast {
		portals = c.server.node.Portals.List(c.admin.Context(), c.admin.Socket.LocalAddr())
		l.listed, l.events = time.Now(), events
	}
	if !slices.Equal(subsystems, l.subsystems) || !slices.Equal(portals, l.portals) {
		l.subsystems, l.portals, l.generation = subsystems, portals, l.generation+1
	}
	return l
}

func (l *discoveryLog) entries() int { return len(l.subsystems)*len(l.portals) + 1 }

func (l *discoveryLog) Size() int64 { return int64(1+l.entries()) * wire.DiscoveryEntrySize }

func (l *discoveryLog) ReadAt(b []byte, offset int64) (n int, _ error) {
	for n < len(b) {
		at := offset + int64(n)
		if at >= l.Size() {
			return n, io.EOF
		}
		n += copy(b[n:], l.record(int(at / wire.DiscoveryEntrySize))[at%wire.DiscoveryEntrySize:])
	}
	return n, nil
}

// record returns the header for 0, and the entries from 1 on.
func (l *discoveryLog) record(i int) []byte {
	if i == 0 {
		return wire.Append(nil, wire.DiscoveryHeader{GENCTR: l.generation, NUMREC: uint64(l.entries())})
	}
	const tcp, ipv4, ipv6, nvmSubsystem, thisDiscovery, persistent = 3, 1, 2, 2, 3, 2
	p := l.portals[(i-1)%len(l.portals)]
	e := wire.DiscoveryEntry{TRTYPE: tcp, ADRFAM: ipv4, SUBTYPE: nvmSubsystem, PORTID: p.Group, CNTLID: wire.AnyController, ASQSZ: maxEntries}
	if strings.Contains(p.Host, ":") {
		e.ADRFAM = ipv6
	}
	wire.PutText(e.TRADDR[:], p.Host)
	wire.PutText(e.TRSVCID[:], strconv.Itoa(p.Port))
	if i < l.entries() {
		copy(e.SUBNQN[:], l.subsystems[(i-1)/len(l.portals)])
	} else {
		copy(e.SUBNQN[:], nqn.DiscoveryName)
		e.SUBTYPE, e.EFLAGS = thisDiscovery, persistent
	}
	return wire.Append(nil, &e)
}

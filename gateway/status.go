package gateway

import (
	"cmp"
	"os"
	"slices"
	"sort"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/volume"
)

// Status is what an operator sees of a running gateway.
type Status struct {
	Version   string
	PID       int
	StartedAt time.Time
	DataDir   string
	// ClusterTLS is the --tls of a gateway of a cluster, else "".
	ClusterTLS string
	// CurveBS is nil unless the volumes are on a CurveBS cluster.
	CurveBS   *CurveBS
	Listeners []string
	// OpenNBD are the addresses at which NBD clients from the network need no certificate.
	OpenNBD []string
	// SecureNBD are the addresses at which NBD clients must use TLS. The owner of the listeners fills it in.
	SecureNBD []string
	// InFlightRequests and InFlightBytes are in buffers that are lent.
	InFlightRequests, InFlightBytes int64
	// BufferBytes is the memory in all buffers.
	BufferBytes int64
	Exports     []ExportStatus
	// ReadOnly: no volume can be written.
	ReadOnly bool
	// Troubles are failures that no client has caused.
	Troubles []Trouble
	// LimitWarnings describe the limits of which 80 % are used.
	LimitWarnings []string
}

// CurveBS is the CurveBS cluster of a gateway, and its user there.
type CurveBS struct {
	MDS             []string
	ClusterID, User string
	// Unfenced: writes carry no epoch.
	Unfenced bool
	// Release is the range of releases that the cluster's answers fit.
	Release string
	// Lacks is what that release cannot do.
	Lacks backend.Lacks
	// SnapshotServers has the addresses of Curve's snapshot servers, if any were given.
	SnapshotServers []string
	// Attachments is where the cluster's gateways learn of each other's clients, or nil.
	Attachments attach.Registry
}

// ExportStatus is one open export.
type ExportStatus struct {
	Name        string
	SizeBytes   int64
	Epoch       backend.Epoch
	Connections int64
	// Queued requests are in the pipeline; OldestQueued is the longest time that one of them has
	// waited for anything but the volume's QoS limits.
	Queued                int
	OldestQueued          time.Duration
	Reads, Writes         uint64
	ReadBytes, WriteBytes uint64
	Errors                uint64
	// Clients are the NBD clients and devices that have it open.
	Clients []Client
	// Stalls are the copysets that give no answer.
	Stalls []Stall
	// Standby: another gateway has the volume, Owner, "" for one that has closed it.
	// Clients here read it, and their first write takes it over.
	Standby bool
	Owner   string
	// Lost says that another gateway has taken the volume over, "" if none has.
	Lost string
	// Migrated says that the loss is the planned end of a migratable disk: no request has failed since.
	Migrated bool
}

// Stall is a copyset that gives no answer.
type Stall = volume.Stall

// CurveBS returns the field of that name in the Status, without a call to the MDS.
func (g *Gateway) CurveBS() *CurveBS { return g.opts.CurveBS }

// Status returns a snapshot. It checks first whether an MDS answers.
func (g *Gateway) Status() Status {
	g.checkMetaNow()
	g.mu.Lock()
	s := Status{
		Version:    g.opts.Version,
		PID:        os.Getpid(),
		StartedAt:  g.started,
		DataDir:    g.opts.DataDir,
		ClusterTLS: g.opts.ClusterTLS,
		CurveBS:    g.opts.CurveBS,
		Listeners:  append([]string(nil), g.listeners...),
		OpenNBD:    append([]string(nil), g.openNBD...),
	}
	g.mu.Unlock()
	s.InFlightRequests, s.InFlightBytes = g.limits.InFlight()
	s.BufferBytes = g.buffers.heldBytes()
	s.ReadOnly, s.Troubles, s.LimitWarnings = g.readOnly(), g.Troubles(), g.limitWarnings()
	g.clients.gather()
	s.Exports = append(statusOf(g.openExports()), g.lostExports()...)
	sort.SliceStable(s.Exports, func(i, j int) bool { return s.Exports[i].Name < s.Exports[j].Name })
	return s
}

// Glance returns the part of the Status that shows trouble: the Troubles, and the exports that are lost or have requests
// waiting. It does no IO, so it may be called often.
func (g *Gateway) Glance() Status {
	calm := func(e *export) bool {
		queued, _ := e.backlog()
		e.mu.Lock()
		defer e.mu.Unlock()
		return queued == 0 && e.missing == nil
	}
	return Status{CurveBS: g.opts.CurveBS, Troubles: g.Troubles(), Exports: append(statusOf(slices.DeleteFunc(g.openExports(), calm)), g.lostExports()...)}
}

// statusOf shows readers with the other clients of their volume, whose counters they share.
func statusOf(exports []*export) (all []ExportStatus) {
	slices.SortFunc(exports, func(a, b *export) int { return cmp.Compare(a.key(), b.key()) }) // readers last
	places := make(map[string]int)
	for _, e := range exports {
		s, used := e.status()
		if !used {
			continue
		}
		if i, ok := places[e.name]; ok && e.forReaders {
			with := &all[i]
			with.Queued, with.OldestQueued = with.Queued+s.Queued, max(with.OldestQueued, s.OldestQueued)
			with.Clients, with.Stalls = append(with.Clients, s.Clients...), append(with.Stalls, s.Stalls...)
			continue
		}
		if s.Lost == "" {
			places[e.name] = len(all)
		}
		all = append(all, s)
	}
	return all
}

// backlog returns how many requests are not answered, and the longest time that one has waited for the storage or an open.
func (e *export) backlog() (requests int, longest time.Duration) {
	requests, longest = e.volume().Waiting()
	more, since := e.waiting.backlog()
	return requests + more, max(longest, since)
}

// status describes the export with the clients that work. used is false if it has lost its volume and all of them.
func (e *export) status() (s ExportStatus, used bool) {
	g := e.gateway
	s = e.counted(slices.DeleteFunc(g.clients.of(e), func(c *client) bool { return c.handle.IsLost() }))
	s.Queued, s.OldestQueued = e.backlog()
	s.Stalls = e.volume().Stalls()
	owns := e.presentTenure() != nil
	e.mu.Lock()
	defer e.mu.Unlock()
	// On CurveBS, an export that only waits for its first write stands by for nobody.
	if !owns && !e.forReaders && (!g.traits.OtherWriters || g.isOther(e.owner)) {
		s.Standby, s.Owner = true, e.owner
	}
	if !owns && e.missing != nil {
		s.Standby, s.Lost = false, e.whyLostLocked(e.attached)
	}
	return s, owns || len(e.attached) > 0
}

// counted returns the part of an export's status that does not depend on who has the volume.
func (e *export) counted(clients []*client) ExportStatus {
	s := ExportStatus{
		Name:        e.name,
		SizeBytes:   e.volume().Size(),
		Epoch:       e.volume().Epoch(),
		Connections: e.stats.connections.Load(),
		Reads:       e.stats.requests[backend.OpRead].Load(),
		Writes:      e.stats.requests[backend.OpWrite].Load(),
		ReadBytes:   e.stats.bytes[backend.OpRead].Load(),
		WriteBytes:  e.stats.bytes[backend.OpWrite].Load(),
		Clients:     e.gateway.clients.view(clients),
	}
	for op := range e.stats.errors {
		s.Errors += e.stats.errors[op].Load()
	}
	return s
}

package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	// maxTroubleSize is the length, in bytes, to which descriptions of trouble are truncated. Refusing a longer one
	// would keep the server from reporting.
	maxTroubleSize = 1024
	// maxMembers bounds the voters, and the learners, in a report. While a configuration
	// changes, it has a few more members than there are peers.
	maxMembers = 2 * store.MaxReplicas
)

// server is what a chunkserver last reported. Cluster.mu guards it.
type server struct {
	at         time.Time // of the last heartbeat or registration
	heartbeat  uint64    // number of the last heartbeat, 0 before the first
	reports    reportOrder
	used, free int64
	reserve    int64
	machine    string // its identity, "" if it reports none
	version    uint32 // see backend.Report
	program    string // likewise
	// scale is 0 before the first heartbeat.
	scale    timing.Scale
	medium   backend.Medium
	trouble  string
	problems problem.List // the trouble as values
	troubled time.Time    // since when there is trouble
	onlyLost bool         // see backend.ServerInfo.OnlyLostData
	draining bool
	reach    reach
	copysets []backend.CopysetID
	leads    int
}

// seen notes that a server is alive. Call it with mu held.
func (c *Cluster) seen(id backend.ServerID) *server {
	s := c.servers[id]
	if s == nil {
		s = new(server)
		c.servers[id] = s
	}
	s.at = c.now()
	return s
}

// alive reports whether a server has reported recently and is not draining.
func (c *Cluster) alive(id backend.ServerID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.servers[id]
	return s != nil && !s.draining && c.now().Sub(s.at) < c.opts.UnstableAfter
}

// view returns what is known now. Call it with mu held. The view is valid only until mu is released, except for its
// list of servers.
func (c *Cluster) view() *view {
	stored, now := c.stored.Load(), c.now()
	v := &view{servers: make([]backend.ServerInfo, 0, len(stored.servers)), copysets: stored.copysets, last: stored.last, first: c.first, reported: c.reported, pools: stored.pools}
	for _, s := range stored.servers {
		if !s.Forgotten {
			v.servers = append(v.servers, c.info(s, now))
		}
	}
	return v
}

// info describes a server. Call it with mu held.
func (c *Cluster) info(s store.Server, now time.Time) backend.ServerInfo {
	i := backend.ServerInfo{ID: s.ID, UUID: s.UUID, Address: s.Address, PeerAddress: s.PeerAddress, Zone: s.Zone, PID: s.PID, Pool: backend.Pool{Name: s.Pool}}
	last, seen := c.start, false
	well := true
	if r := c.servers[s.ID]; r != nil {
		i.UsedBytes, i.FreeBytes, i.ReserveBytes, i.Trouble = r.used, r.free, r.reserve, r.trouble
		i.Copysets, i.Leaders, i.Problems = len(r.copysets), r.leads, r.problems
		last, seen, well = r.at, true, !r.draining && r.trouble == ""
		i.Since, i.OnlyLostData = r.troubled, r.onlyLost && !r.draining
	}
	silent := now.Sub(last)
	maintained := c.maintainedUntil(s.ID, now)
	if maintained.After(now) {
		i.MaintainedUntil = maintained
	}
	lost := silent >= c.opts.OfflineAfter && now.Sub(maintained) >= c.opts.OfflineAfter ||
		silent >= c.opts.UnstableAfter && c.isReplaced(s)
	if silent >= c.opts.UnstableAfter {
		i.Leaders, i.Silent = 0, true
		if seen {
			i.Since = last
		}
	}
	i.Late = seen && !i.Silent && silent >= c.opts.UnstableAfter/2
	if u, ok := c.unreached[s.ID]; ok && !i.Silent && now.Sub(u.at) < stallReportTTL {
		i.UnreachedBy, i.UnreachedSince = u.gateway, u.since
	}
	switch {
	case s.Retiring && c.holdsNothing(s.ID, lost):
		i.State, i.Copysets = backend.ServerRetired, 0 // the last report of a lost server still has its replicas
	case lost:
		i.State = backend.ServerOffline
	case s.Retiring:
		i.State = backend.ServerRetiring
	case !seen || !well || silent >= c.opts.UnstableAfter:
		i.State = backend.ServerUnstable
	default:
		i.State = backend.ServerOnline
	}
	return i
}

// isReplaced reports whether a newer chunkserver has the address of s. If s is silent, it has then lost its data
// directory, and its repair need not wait.
func (c *Cluster) isReplaced(s store.Server) bool {
	return slices.ContainsFunc(c.stored.Load().servers, func(o store.Server) bool { return o.ID > s.ID && o.Address == s.Address })
}

// Heartbeat implements backend.Topology.
func (c *Cluster) Heartbeat(ctx context.Context, r backend.Report) (answer backend.Instructions, err error) {
	if err = c.usable(ctx); err == nil {
		answer, err = c.heartbeat(ctx, r)
	}
	if err != nil {
		return backend.Instructions{}, fmt.Errorf("heartbeat of %s: %w", r.Server, err)
	}
	return answer, nil
}

func (c *Cluster) heartbeat(ctx context.Context, r backend.Report) (backend.Instructions, error) {
	if err := checkReport(&r); err != nil {
		return backend.Instructions{}, err
	}
	known := c.stored.Load()
	if s, ok := known.find(r.Server); !ok || s.UUID != r.UUID {
		return backend.Instructions{}, fmt.Errorf("%w: no chunkserver has this id and uuid: register again", backend.ErrNotFound)
	}
	if err := c.checkAfterSilence(ctx); err != nil {
		return backend.Instructions{}, err
	}
	if err := c.checkAge(ctx, r.Server, evidenceIn(&r)); err != nil {
		return backend.Instructions{}, err
	}
	if c.keepReport(known, &r) {
		if err := errors.Join(c.saveChanges(ctx, &r), c.adopt(ctx, &r), c.keepReplicas(ctx, &r), c.updateVersion(ctx)); err != nil {
			return backend.Instructions{}, err
		}
	}
	c.schedule(ctx)
	far, _, err := c.compare(ctx, backend.Progress{})
	if err != nil {
		return backend.Instructions{}, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	known = c.stored.Load()
	answer := backend.Instructions{Replicas: c.instructions(known, r.Server), Metadata: far, Version: known.version, Book: known.book}
	if r.Book != known.book {
		answer.Servers = c.view().servers
	}
	c.limitWipes(&answer)
	c.addLeaderTransfers(&answer)
	c.addPace(&answer)
	return answer, nil
}

// limitWipes limits wipes to the rest of this MDS's lease. A late order could otherwise hit a replica that the next MDS
// has just added again. The chunkserver counts the time from when it sent its heartbeat.
func (c *Cluster) limitWipes(answer *backend.Instructions) {
	db, ok := c.db.(store.Leased)
	if !ok {
		return
	}
	_, answer.WipeWithin = db.Lease()
	if answer.WipeWithin > 0 {
		return
	}
	for i := range answer.Replicas {
		answer.Replicas[i].Wipe = false
	}
}

// checkReport bounds what is kept of a report.
func checkReport(r *backend.Report) error {
	switch {
	case r.Server == 0:
		return fmt.Errorf("%w: no chunkserver id: register first", backend.ErrInvalid)
	case r.UsedBytes < 0 || r.FreeBytes < 0 || r.ReserveBytes < 0:
		return fmt.Errorf("%w: %d bytes used, %d free, %d of them reserved", backend.ErrInvalid, r.UsedBytes, r.FreeBytes, r.ReserveBytes)
	case len(r.Replicas) > maxCopysets:
		return fmt.Errorf("%w: %d replicas: at most %d", backend.ErrInvalid, len(r.Replicas), maxCopysets)
	}
	seen := make(map[backend.CopysetID]struct{}, len(r.Replicas))
	for _, s := range r.Replicas {
		if _, twice := seen[s.Copyset]; twice || s.Copyset == 0 {
			return fmt.Errorf("%w: %s reported twice, or 0", backend.ErrInvalid, s.Copyset)
		}
		seen[s.Copyset] = struct{}{}
		switch s.State {
		case backend.ReplicaOK, backend.ReplicaCatchingUp, backend.ReplicaDamaged:
		default:
			return fmt.Errorf("%w: %s is in state %.80q", backend.ErrInvalid, s.Copyset, s.State)
		}
		if len(s.Voters) > maxMembers || len(s.Learners) > maxMembers {
			return fmt.Errorf("%w: %s has %d voters and %d learners: at most %d of each", backend.ErrInvalid, s.Copyset, len(s.Voters), len(s.Learners), maxMembers)
		}
	}
	return machine.Check(r.Machine)
}

// forgetReports forgets how far the replicas of a server had come. Call it with mu held.
func (c *Cluster) forgetReports(id backend.ServerID, s *server) {
	for _, copyset := range s.copysets {
		delete(c.reported[copyset], id)
	}
	s.copysets = nil
}

// keepReport replaces the server's previous report. It returns false, and changes nothing, if a newer report has
// arrived already.
func (c *Cluster) keepReport(known *topology, r *backend.Report) bool { return c.keep(known, r, true) }

// keep stores the report of a heartbeat, or else the answer to a survey: see learn.
func (c *Cluster) keep(known *topology, r *backend.Report, heartbeat bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !heartbeat && c.servers[r.Server] != nil {
		return false
	}
	s := c.seen(r.Server)
	if heartbeat && !s.reports.isNew(r) {
		return false
	}
	previous := s.heartbeat
	if heartbeat {
		c.heartbeats++
		s.heartbeat, s.version, s.program = c.heartbeats, r.Version, version.Printable(r.Program)
		s.scale = timing.Scale(r.TimeScale).Valid()
		s.medium = ""
		if r.Medium == backend.SSD || r.Medium == backend.HDD {
			s.medium = r.Medium
		}
	}
	s.used, s.free, s.reserve, s.draining = r.UsedBytes, r.FreeBytes, r.ReserveBytes, r.Draining
	s.onlyLost, s.machine = r.OnlyLostData, r.Machine
	s.trouble = plain.ValidPrefix(r.Trouble, maxTroubleSize)
	s.problems, s.reach = r.Problems, c.nextReach(s.reach, r, s.at)
	if s.reach.isCutOff(s.at) && s.trouble == "" {
		s.trouble, s.problems = cutOffProblem.Sentence(), problem.ListOf(cutOffProblem)
	}
	switch {
	case s.trouble == "":
		s.troubled = time.Time{}
	case s.troubled.IsZero():
		s.troubled = c.now()
	}
	s.leads = 0

	// Replicas that are missing in the report do not exist any more.
	before := make(map[backend.CopysetID]*replica, len(s.copysets))
	for _, id := range s.copysets {
		before[id] = c.reported[id][r.Server]
		delete(c.reported[id], r.Server)
		if len(c.reported[id]) == 0 {
			delete(c.reported, id)
		}
	}
	s.copysets = s.copysets[:0]
	for _, status := range r.Replicas {
		status.Voters, status.Learners = slices.Clone(status.Voters), slices.Clone(status.Learners)
		s.copysets = append(s.copysets, status.Copyset)
		if status.Leader == r.Server {
			s.leads++
			c.led[status.Copyset] = s.at
			c.noteLeader(status.Copyset, lead{r.Server, s.at})
			if was := before[status.Copyset]; was != nil && len(status.Learners) < len(was.status.Learners) {
				c.scheduled, c.lastEmptyPlan = time.Time{}, time.Time{} // A copy has ended, so the next one can begin.
			}
		}
		now := &replica{status: status, heartbeat: s.heartbeat, previous: previous}
		now.compare(before[status.Copyset])
		now.setGrowth(before[status.Copyset], s.at)
		if record, ok := known.copyset(status.Copyset); ok && heartbeat {
			now.markUnwanted(record, r.Server, before[status.Copyset])
		}
		if c.reported[status.Copyset] == nil {
			c.reported[status.Copyset] = replicas{}
		}
		c.reported[status.Copyset][r.Server] = now
		now.setLagTarget(before[status.Copyset], c.reported[status.Copyset].furthest(), s.at)
	}
	return true
}

// saveChanges stores what a report says of copysets for the first time.
func (c *Cluster) saveChanges(ctx context.Context, r *backend.Report) error {
	if len(c.stored.Load().changesIn(r)) == 0 {
		return nil
	}
	unlock, err := c.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if changed := c.stored.Load().changesIn(r); len(changed) > 0 {
		return c.save(ctx, nil, changed)
	}
	return nil
}

// changesIn returns the copysets whose records a report changes: they have their first leader, or have completed a step
// of a recovery.
func (t *topology) changesIn(r *backend.Report) []store.Copyset {
	var changed []store.Copyset
	for _, status := range r.Replicas {
		if record, ok := t.copyset(status.Copyset); ok && !record.Started && status.Leader != 0 {
			record.Started = true
			changed = append(changed, record)
		}
	}
	for _, record := range t.copysets {
		if record.Survivor != 0 || len(record.Lost) > 0 {
			if next, ok := afterReport(record, r); ok {
				changed = append(changed, next)
			}
		}
	}
	return changed
}

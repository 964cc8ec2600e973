package chunkserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/beat"
	"github.com/opencurve/curve-nbd/backend/copyset"
)

const (
	// reportGap is the least time between two reports, so that leaderships that change together
	// share one.
	reportGap = 100 * time.Millisecond
	// mdsTimeout bounds one call to the MDS.
	mdsTimeout = 3 * time.Second
	// firstAnswer is how long a start waits for the MDS where it does not need it.
	firstAnswer = time.Second
	// registerRetry is how often a new chunkserver asks for its id.
	registerRetry = 500 * time.Millisecond
)

// reportSoon starts the next report now. It does not block.
func (s *Server) reportSoon() {
	select {
	case s.report <- struct{}{}:
	default:
	}
}

func (s *Server) info() backend.ServerInfo {
	return backend.ServerInfo{
		ID: s.ID(), UUID: s.UUID(), Address: s.address, PeerAddress: s.peerAddress,
		Zone: s.opts.Zone, Machine: s.opts.Machine, PID: os.Getpid(), Cluster: s.dir.life.Cluster,
		Life:     &backend.Life{Number: s.dir.life.Number, Starts: s.dir.life.Starts, AsIs: s.dir.life.AsIs},
		Metadata: s.metadata.newest(),
	}
}

// register makes the server known to the MDS under its UUID.
func (s *Server) register(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, mdsTimeout)
	defer cancel()
	got, err := s.opts.Topology.Register(ctx, s.info())
	if err != nil {
		return err
	}
	if got.Older {
		s.dir.older = "the MDS knows a newer start of it"
	}
	if s.dir.older != "" {
		if err := s.outdated(ctx); err != nil {
			return err
		}
		if got, err = s.opts.Topology.Register(ctx, s.info()); err != nil {
			return err
		}
	}
	id := s.dir.identity
	if got.Cluster != "" && (id.Server == 0 || id.Server == got.ID) {
		s.dir.life.Cluster = got.Cluster
	}
	switch {
	case got.ID == 0:
		return fmt.Errorf("%w: the MDS answered without an id", backend.ErrInvalid)
	case id.Server == got.ID:
		return nil
	case id.Server != 0:
		return fmt.Errorf("%w: the MDS says that this is %v, but the data directory %s belongs to %v: is this another cluster's MDS?",
			backend.ErrInvalid, got.ID, s.dir.path, id.Server)
	}
	id.Server = got.ID
	return s.dir.setIdentity(id)
}

// registerFirst registers before the server serves. If it must, it repeats that until the MDS answers;
// else it waits for firstAnswer. An address that is new here may count as that of another process for
// some seconds after a crash.
func (s *Server) registerFirst(ctx context.Context, must bool) (registered bool, err error) {
	ticker := time.NewTicker(registerRetry)
	defer ticker.Stop()
	begin := time.Now()
	for said := ""; ; {
		attempt, cancel := context.WithTimeout(ctx, firstAnswer)
		err := s.register(attempt)
		cancel()
		twin := errors.Is(err, backend.ErrBusy)
		must = must || s.dir.older != ""
		switch {
		case err == nil:
			return true, nil
		case twin && (must || time.Since(begin) > busyLimit), must && errors.Is(err, backend.ErrInvalid), errors.Is(err, backend.ErrNotFound):
			return false, fmt.Errorf("register at the MDS: %w", err)
		case !must && !twin:
			return false, nil // runReports goes on
		}
		if ctx.Err() == nil && err.Error() != said {
			said = err.Error()
			s.log.Warn("waiting for the MDS to register this chunkserver", "err", err)
		}
		select {
		case <-ctx.Done():
			return false, fmt.Errorf("register at the MDS: %w; last: %w", ctx.Err(), err)
		case <-ticker.C:
		}
	}
}

// runReports reports to the MDS regularly, and whenever reportSoon was called. It registers first.
func (s *Server) runReports(registered bool) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	gap := time.NewTimer(0)
	defer gap.Stop()
	reached := true
	for {
		select {
		case <-s.life.Done():
			return
		case <-timer.C:
		case <-s.report:
		}
		select {
		case <-s.life.Done():
			return
		case <-gap.C:
		}
		began := time.Now()
		err := s.reportOnce(&registered)
		if s.life.Err() != nil {
			return
		}
		if (err == nil) != reached {
			reached = err == nil
			if reached {
				s.mdsAway.Store(0)
				s.log.Info("the MDS answers again")
			} else {
				s.mdsAway.Store(began.UnixNano())
				s.log.Warn("cannot report to the MDS", "err", err)
			}
		}
		gap.Reset(reportGap)
		timer.Reset(beat.Until(s.opts.ReportEvery))
	}
}

func (s *Server) reportOnce(registered *bool) error {
	if s.refused.Load() {
		*registered = false
	}
	if !*registered {
		if err := s.register(s.life); err != nil {
			s.checkRefusal(err)
			return err
		}
		if err := s.settle(); err != nil {
			return err
		}
		*registered, s.twinSince = true, time.Time{}
		s.refused.Store(false)
	}
	ctx, cancel := context.WithTimeout(s.life, mdsTimeout)
	defer cancel()
	sent := time.Now()
	instructions, err := s.opts.Topology.Heartbeat(ctx, s.makeReport())
	if errors.Is(err, backend.ErrNotFound) {
		*registered = false
		s.reportSoon()
	}
	if err != nil {
		return err
	}
	if s.metadata.see(instructions.Metadata) {
		s.reportSoon() // the MDS serves once it knows that chunkservers follow it
	}
	s.startTasks(instructions, sent)
	s.sweepWhenSettled(instructions.Replicas)
	return nil
}

// refusedByPeer is raftnet.Options.Twin. The MDS then says which of the two processes has to end.
func (s *Server) refusedByPeer(peer backend.ServerID) {
	if !s.refused.Swap(true) {
		s.log.Error("a peer refuses this chunkserver: another process is alive under its identity", "peer", uint32(peer))
		s.reportSoon()
	}
}

// checkRefusal ends the server if it was forgotten, or if another one stays alive under its identity.
func (s *Server) checkRefusal(err error) {
	switch {
	case errors.Is(err, backend.ErrNotFound):
		s.fail(fmt.Errorf("register at the MDS: %w", err))
	case !errors.Is(err, backend.ErrBusy):
		s.twinSince = time.Time{}
	case s.twinSince.IsZero():
		s.twinSince = time.Now()
	case time.Since(s.twinSince) > busyLimit:
		s.fail(fmt.Errorf("register at the MDS: %w", err))
	}
}

func (s *Server) makeReport() backend.Report {
	number := s.reports.Add(1) // first: nothing in the report is older than its number
	used, free := s.space.usage()
	r := backend.Report{
		Server: s.ID(), UUID: s.UUID(), Process: s.process, Number: number, UsedBytes: used, FreeBytes: free,
		ReserveBytes: s.space.reserved.Load(), Machine: s.opts.Machine,
		Draining: s.draining.Load(), Metadata: s.metadata.newest(),
	}
	r.Trouble, r.OnlyLostData = s.describeTrouble()
	s.loads.update(time.Now(), s.replicas.operations())
	for _, id := range s.hosts.ids() {
		r.Replicas = append(r.Replicas, s.replicaStatus(id))
	}
	return r
}

// replicaStatus returns the status of a replica, which may be one that does not serve.
func (s *Server) replicaStatus(id backend.CopysetID) backend.ReplicaStatus {
	if r := s.replicas.get(id); r != nil {
		st := r.Status()
		st.Copyset, st.Bytes, st.Load = id, s.space.usageOf(id), s.loads.of(id)
		// Pulled is optional, because test replicas have none.
		if p, ok := r.(interface{ Pulled() int64 }); ok && st.State == backend.ReplicaCatchingUp {
			st.Bytes = max(st.Bytes, p.Pulled()*copyset.BlockBytes)
		}
		return st
	}
	return backend.ReplicaStatus{Copyset: id, State: backend.ReplicaDamaged}
}

// Trouble describes what is wrong with the server and its replicas, "" for nothing.
func (s *Server) Trouble() string {
	text, _ := s.describeTrouble()
	return text
}

func (s *Server) describeTrouble() (text string, onlyLostData bool) {
	text = s.trouble.String()
	works := text == ""
	for _, id := range s.replicas.ids() {
		// Trouble is optional, because test replicas have none.
		r, ok := s.replicas.get(id).(*copyset.Replica)
		if !ok {
			continue
		}
		if what := r.Trouble(); what != "" {
			works = works && r.Works()
			if text != "" {
				text += "; "
			}
			text += fmt.Sprintf("%v: %s", id, what)
		}
	}
	return text, works && text != ""
}

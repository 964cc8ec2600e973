package chunkserver

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/copyset"
)

const (
	// reportGap is the least time between two reports, so that leaderships that change together
	// share one.
	reportGap = 100 * time.Millisecond
	// registerRetry is how often a new chunkserver asks for its id.
	registerRetry = 500 * time.Millisecond
)

// reporter describes the server to the MDS and to peers, and passes the answers of the MDS on.
type reporter struct {
	*core
	registrar *registrar
	manager   *replicaManager
	executor  *executor
	leftovers *leftovers
	metadata  *metadataSeen
	space     *spaceGuard
	watch     *watchdog
	version   *clusterVersion
	claims    *claimGuard

	loads, nearLoads loads
	// incarnation, process and reports are the numbers in statuses and reports.
	incarnation, process uint64
	reports              atomic.Uint64
	// mdsAway is the time since which no MDS has accepted a report, in Unix nanoseconds, or 0 if the last report
	// succeeded.
	mdsAway atomic.Int64
	// bookMark is backend.Instructions.Book of the last answer. Only the goroutine that reports uses it.
	bookMark uint64
}

// run reports to the MDS regularly, and whenever reportSoon was called. It registers first.
func (s *reporter) run() {
	reached := true
	for {
		began := time.Now()
		err := s.reportOnce()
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
		ended := time.Now()
		if !waits.Nap(s.life, waits.UntilBeat(s.opts.ReportEvery), s.report) || !waits.Sleep(s.life, reportGap-time.Since(ended)) {
			return
		}
	}
}

func (s *reporter) reportOnce() error {
	if err := s.registrar.ensure(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(s.life, s.scale.Gateway().Call)
	defer cancel()
	sent := time.Now()
	report := s.makeReport()
	report.Book = s.bookMark
	instructions, err := s.opts.Topology.Heartbeat(ctx, report)
	if errors.Is(err, backend.ErrNotFound) {
		s.registrar.registered = false
		s.reportSoon()
	}
	if err != nil {
		return err
	}
	if s.metadata.see(instructions.Metadata) {
		s.reportSoon() // the MDS serves once it knows that chunkservers follow it
	}
	s.version.see(instructions.Version)
	s.claims.upTo.Store(uint64(instructions.GuardedUpTo))
	s.executor.startTasks(instructions, sent)
	s.bookMark = instructions.Book
	s.leftovers.sweepWhenSettled(instructions.Replicas)
	return nil
}

// compareLogs reports to the MDS where the logs end, before any replica may vote. That is the only way to detect a
// machine that was rolled back as a whole. If no MDS answers, the server starts anyway.
func (s *reporter) compareLogs(ctx context.Context) error {
	ids, err := s.copysetsHere()
	if err != nil {
		return err
	}
	s.space.checkSpace()
	r := s.makeReport()
	for _, id := range ids {
		// A replica that is known to be outdated is in the report already.
		if s.hosts.has(id) || !slices.Contains(s.raftLog.Groups(), id) || s.damage(id) != nil {
			continue
		}
		end := copyset.LogEnd(s.fs, s.dir.copysetDir(id), s.raftLog.Group(id))
		r.Replicas = append(r.Replicas, backend.ReplicaStatus{Copyset: id, State: backend.ReplicaCatchingUp, LogEnd: end})
	}
	ctx, cancel := context.WithTimeout(ctx, s.times.Step)
	defer cancel()
	answer, err := s.opts.Topology.Heartbeat(ctx, r)
	if err != nil {
		s.log.Warn("the MDS does not say whether the replicas are outdated", "err", err)
		return nil
	}
	for _, wanted := range answer.Replicas {
		if wanted.Outdated && slices.Contains(ids, wanted.Copyset) {
			if err := s.manager.setOutdated(wanted.Copyset); err != nil {
				return err
			}
		}
	}
	return nil
}

// reportDraining reports to the MDS at once, because the server may have stopped before the next
// report.
func (s *reporter) reportDraining(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.scale.Gateway().Glance)
	defer cancel()
	if _, err := s.opts.Topology.Heartbeat(ctx, s.makeReport()); err != nil {
		s.log.Warn("cannot report to the MDS that this chunkserver is draining", "err", err)
	}
}

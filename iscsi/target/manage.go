package target

import (
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/iscsi"
	"github.com/opencurve/curve-nbd/iscsi/scsi"
)

// taskRequest serves a Task Management Function Request (11.5). It is answered when none of the
// commands that it aborts is in execution, so that none has an effect after the answer.
func (s *session) taskRequest(p *pdu) error {
	var r iscsi.TaskRequest
	if err := r.Decode(p.bhs); err != nil {
		return s.refuse(p, err)
	}
	serve, err := s.admit(p, r.CmdSN)
	if !serve {
		return err
	}
	s.note(slog.LevelInfo, "task management", "initiator", s.initiator, "target", s.target, "function", r.Function, "lun", r.LUN)
	// Earlier answers must be sent first: after the answer to this request the initiator may use
	// their tags for other tasks.
	if err := s.flush(); err != nil {
		return err
	}
	s.writer.Begin()
	finish := func(result iscsi.TaskResult) { s.writer.Finish(s.taskAnswer(&r, result)) }
	switch r.Function {
	case iscsi.AbortTask:
		s.abortTask(&r)
		return nil
	case iscsi.TargetWarmReset, iscsi.TargetColdReset:
		s.resetTarget(&r)
		return nil
	case iscsi.AbortTaskSet, iscsi.ClearTaskSet, iscsi.LogicalUnitReset:
	case iscsi.ClearACA: // there is never an ACA
		finish(iscsi.TaskComplete)
		return nil
	case iscsi.TaskReassign:
		finish(iscsi.TaskReassignNotSupported)
		return nil
	default:
		finish(iscsi.TaskNotSupported)
		return nil
	}
	l := s.units.present(r.LUN)
	if l == nil {
		finish(iscsi.TaskLUNUnknown)
		return nil
	}
	done := s.endTasks(func(t *task) bool { return t.lun == l }, func() { finish(iscsi.TaskComplete) })
	s.manage(l, r.Function, done)
	return nil
}

func (s *session) taskAnswer(r *iscsi.TaskRequest, result iscsi.TaskResult) *notice {
	a := iscsi.TaskResponse{Result: result, InitiatorTaskTag: r.InitiatorTaskTag}
	return s.answering(r.Immediate, newNotice(&a, &a.Window, nil))
}

// abortTask aborts one command. The caller has called writer.Begin.
func (s *session) abortTask(r *iscsi.TaskRequest) {
	s.mu.Lock()
	t := s.tasks[r.ReferencedTaskTag]
	switch {
	case t == nil:
		s.mu.Unlock()
		// A command that was sent before this request but never received counts as received and aborted (11.6.1). That
		// is how an initiator fills the gap that a rejected command leaves in the window. A completed command counts as
		// unknown.
		result := iscsi.TaskUnknown
		if next := s.expCmdSN.Load(); r.RefCmdSN == next && iscsi.SNBefore(next, r.CmdSN) {
			s.expCmdSN.Store(next + 1)
			s.sender.maxCmdSN.Add(1)
			result = iscsi.TaskComplete
		}
		s.writer.Finish(s.taskAnswer(r, result))
	case t.phase == phaseExecuting:
		t.lun.unit.Abort(&t.command)
		t.cancel()
		answer := s.taskAnswer(r, iscsi.TaskComplete)
		t.waiters = append(t.waiters, func() { s.writer.Finish(answer) })
		s.mu.Unlock()
	default:
		// Remove it while s.mu is held, before feed can give it memory and execute it.
		dropped := s.removeWaiting(func(x *task) bool { return x == t })
		s.mu.Unlock()
		s.forget(dropped)
		s.writer.Finish(s.taskAnswer(r, iscsi.TaskComplete))
	}
}

// resetTarget resets every unit that the session sees; a cold reset also ends all
// sessions with the target.
func (s *session) resetTarget(r *iscsi.TaskRequest) {
	cold := r.Function == iscsi.TargetColdReset
	answer := s.taskAnswer(r, iscsi.TaskComplete)
	if cold {
		// Stop the sessions before the answer is sent. No old session may serve a command that follows the answer, and
		// no session that begins after it may be ended.
		for _, x := range s.server.sessions.of(s.target) {
			x.wasReset.Store(true) // Drain does not stop a read that has begun
			x.conn.Conn.Drain()
		}
	}
	luns := s.units.all()
	done := countdown(len(luns)+1, s.endTasks(func(*task) bool { return true }, func() { s.writer.Finish(answer) }))
	for _, l := range luns {
		s.manage(l, iscsi.LogicalUnitReset, done)
	}
	done()
}

// endTasks drops the selected tasks that are not executing yet. The caller must abort the executing ones at their units,
// and call done when that is complete. answer is called once those have also left the table, so that the initiator may
// reuse their tags.
func (s *session) endTasks(which func(*task) bool, answer func()) (done func()) {
	s.mu.Lock()
	dropped := s.removeWaiting(which)
	var executing []*task
	for _, t := range s.tasks {
		if which(t) {
			executing = append(executing, t)
		}
	}
	done = countdown(len(executing)+1, answer)
	for _, t := range executing {
		t.waiters = append(t.waiters, done)
		t.cancel()
	}
	s.mu.Unlock()
	s.forget(dropped)
	return done
}

// cancel ends an executing task if it is held or forwarded. The caller holds session.mu.
func (t *task) cancel() {
	if t.needs != scsi.NeedsSession {
		t.call.Cancel()
	}
}

// dropWaiting drops tasks that are not in execution yet. They get no answer.
func (s *session) dropWaiting(which func(*task) bool) {
	s.mu.Lock()
	dropped := s.removeWaiting(which)
	s.mu.Unlock()
	s.forget(dropped)
}

// removeWaiting removes the selected tasks that are not executing from the table and the queue. The caller holds
// session.mu, and must pass the result to forget.
func (s *session) removeWaiting(which func(*task) bool) (dropped []*task) {
	for tag, t := range s.tasks {
		if t.phase != phaseExecuting && which(t) {
			dropped = append(dropped, t)
			delete(s.tasks, tag)
		}
	}
	s.starved.queue = slices.DeleteFunc(s.starved.queue, func(t *task) bool { return slices.Contains(dropped, t) })
	return dropped
}

// forget frees tasks that get no answer.
func (s *session) forget(tasks []*task) {
	for _, t := range tasks {
		if !t.immediate {
			s.sender.maxCmdSN.Add(1)
		}
		t.lun.unit.Unreported(&t.command)
		t.free()
	}
}

// countdown returns a function that calls last when it is called for the nth time.
func countdown(n int, last func()) func() {
	var left atomic.Int64
	left.Store(int64(n))
	return func() {
		if left.Add(-1) == 0 {
			last()
		}
	}
}

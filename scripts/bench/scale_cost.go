package main

import (
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/internal/waits"
)

// The servers are idle when they have used less than idleUse in idleWindow.
const (
	idleWindow = 15 * time.Millisecond
	idleUse    = time.Millisecond
)

// processorTime is what all servers have used so far.
func (s *site) processorTime() (sum time.Duration) {
	for _, pid := range s.pids {
		var t unix.Timespec
		s.check(unix.ClockGettime(^int32(pid)<<3|2, &t)) // the clock that clock_getcpuclockid(3) returns
		sum += time.Duration(t.Nano())
	}
	return sum
}

// settle waits until the servers are idle, and returns their processor time at the beginning of that.
func (s *site) settle() time.Duration {
	for late := time.Now().Add(time.Minute); ; {
		before := s.processorTime()
		if !waits.Sleep(s.ctx, idleWindow) || s.processorTime()-before < idleUse || time.Now().After(late) {
			return before
		}
	}
}

// cost returns the servers' processor time for a command, with the work that it leaves to the background.
func (s *site) cost(line string) time.Duration {
	before := s.processorTime()
	s.run("%s", line)
	return s.settle() - before
}

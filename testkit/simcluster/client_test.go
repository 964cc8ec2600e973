//go:build planted && !race

package simcluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// client is a goroutine that uses volumes. It says what it waits for, so that the liveness phase can judge it.
type client struct {
	c    *cluster
	name string

	mu sync.Mutex // guards the fields below
	// doing is the step that began at since, "" between steps. steps counts those that have ended.
	doing string
	since time.Time
	steps int
}

// step runs something that must end within progressBound while a quorum is up.
func (cl *client) step(what string, do func()) {
	cl.mu.Lock()
	cl.doing, cl.since = what, time.Now()
	cl.mu.Unlock()
	do()
	cl.mu.Lock()
	cl.doing, cl.steps = "", cl.steps+1
	cl.mu.Unlock()
}

func (cl *client) progress() (doing string, since time.Time, steps int) {
	cl.mu.Lock()
	defer cl.mu.Unlock()
	return cl.doing, cl.since, cl.steps
}

// insist repeats a command until it succeeds, as an operator would while its errors can pass. It says whether the
// run goes on.
func (cl *client) insist(what string, command func() error) bool {
	for cl.c.life.Err() == nil && !cl.c.failed() {
		err := command()
		if err == nil {
			return true
		}
		cl.c.log.Info("a command fails", "client", cl.name, "command", what, "err", err)
		passes := errors.Is(err, backend.ErrUnreachable) || errors.Is(err, backend.ErrBusy) || errors.Is(err, context.DeadlineExceeded)
		if !passes && !cl.c.interrupts(err) {
			cl.c.violate("%s: %s: %v", cl.name, what, err)
		}
		cl.c.refusals.refused(cl.c, fmt.Sprintf("%s: %s", cl.name, what), err)
		time.Sleep(250 * time.Millisecond)
	}
	return false
}

// unless drops an error that only says that an earlier try has succeeded.
func unless(done, err error) error {
	if errors.Is(err, done) {
		return nil
	}
	return err
}

func volumeSpec(name string, size, segmentSize int64) backend.VolumeSpec {
	return backend.VolumeSpec{Name: name, Size: size, Geometry: backend.Geometry{ChunkSize: chunkBytes, SegmentSize: segmentSize}.WithDefaults()}
}

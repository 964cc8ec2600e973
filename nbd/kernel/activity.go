package kernel

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Activity counts the requests of a device.
type Activity struct {
	// InFlight were sent to the server. Requests that wait for a socket may not count.
	InFlight uint64
	// Done only grows.
	Done uint64
}

// Activity never waits for the device.
func (s System) Activity(index int) (a Activity, err error) {
	text, err := read(s.block(index, "stat"))
	for i, field := range strings.Fields(text) {
		n, bad := strconv.ParseUint(field, 10, 64)
		switch {
		case bad != nil:
			return a, fmt.Errorf("%s: %w", s.block(index, "stat"), bad)
		case i == 8:
			a.InFlight = n
		case i == 0, i == 4, i == 11, i == 15: // reads, writes, discards and flushes, by Documentation/block/stat.rst
			a.Done += n
		}
	}
	return a, err
}

const (
	// idleWait is how long a resize waits for a moment without requests, and flowWait how long it waits for any answer.
	idleWait, flowWait = 100 * time.Millisecond, time.Second
	activityPoll       = 200 * time.Microsecond
)

var errStalled = errors.New("its requests are not being answered")

// awaitIdle returns at the safest moment for a resize. The kernel waits for the requests in flight while it holds the
// lock that a new socket needs, so the device hangs if its server dies before it has answered them. The best moment has
// no request in flight. A device that is never idle is resized right after an answer, which shows that its server works.
func (s System) awaitIdle(index int) error {
	var before Activity
	for began := time.Now(); time.Since(began) < flowWait; time.Sleep(activityPoll) {
		now, err := s.Activity(index)
		if err != nil || now.InFlight == 0 || before.InFlight > 0 && now.Done > before.Done && time.Since(began) >= idleWait {
			return err
		}
		before = now
	}
	return errStalled
}

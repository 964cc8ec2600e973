// Package shutdown lets a machine with mapped volumes power off without losing data.
//
// A device waits a year for its gateway, so no device may be left when the gateway stops at a shutdown. Release runs in
// parallel with systemd's stop jobs, while the gateway still serves. It leaves each device to its users for as long as
// any other job runs. After that no further user will exit, so it takes down what is built on the device, syncs what
// cannot be unmounted, and disconnects it. A device that has stopped answering is disconnected earlier, since its users
// could not exit otherwise, even on SIGKILL.
package shutdown

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

const (
	// stallLimit is how long a device may answer nothing. It is far above a failover.
	stallLimit = time.Minute
	// probeAfter is when an idle device gets a read. Requests that wait for a dead gateway do not count as in flight, so
	// the counters alone cannot tell that device from an idle one.
	probeAfter = 10 * time.Second
	// saveTime is the part of a deadline that is kept for writing data back.
	saveTime = 30 * time.Second
	poll     = 500 * time.Millisecond
	// quietPolls is how many polls in a row must find no other job, since there is a short gap between two jobs.
	quietPolls = 3
)

// machine is what Release needs of the kernel, systemd and the gateway. Only probe and save may wait for a device.
type machine interface {
	// othersRun says whether a stop job other than ours may be running.
	othersRun(context.Context) bool
	activity(device int) (a kernel.Activity, connected bool)
	probe(device int)
	save(device int) error
	disconnect(device int) error
}

// release returns when all devices are gone or disconnected. If ctx has a deadline, that is soon after it.
func release(ctx context.Context, m machine, devices []int, say func(string)) {
	users, usersEnded := context.WithCancel(ctx)
	defer usersEnded()
	if deadline, has := ctx.Deadline(); has {
		defer time.AfterFunc(time.Until(deadline)-saveTime, usersEnded).Stop()
	}
	go func() {
		defer usersEnded()
		for quiet := 0; quiet < quietPolls && waits.Sleep(users, poll); {
			quiet++
			if m.othersRun(users) {
				quiet = 0
			}
		}
	}()
	var all sync.WaitGroup
	for _, device := range devices {
		all.Go(func() {
			why := follow(ctx, m, device, users.Done())
			if why == "" {
				return
			}
			say(fmt.Sprintf("disconnecting %s: %s", kernel.DevicePath(device), why))
			if err := m.disconnect(device); err != nil {
				say(err.Error())
			}
		})
	}
	all.Wait()
}

// follow returns why a device is to be disconnected now, or "" once somebody else has unmapped it.
func follow(ctx context.Context, m machine, device int, usersEnded <-chan struct{}) (why string) {
	var done uint64
	answered, probing := time.Now(), false
	probed, saved := make(chan struct{}, 1), make(chan error, 1)
	for {
		switch a, connected := m.activity(device); {
		case !connected:
			return ""
		case a.Done != done:
			done, answered = a.Done, time.Now()
		case time.Since(answered) >= stallLimit:
			return fmt.Sprintf("it has answered no request for %v, so what is not written back is lost", stallLimit)
		case time.Since(answered) >= probeAfter && a.InFlight == 0 && !probing && usersEnded != nil:
			probing = true
			go func() { m.probe(device); probed <- struct{}{} }()
		}
		select {
		case <-time.After(poll):
		case <-probed:
			answered, probing = time.Now(), false
		case <-usersEnded:
			usersEnded = nil
			go func() { saved <- m.save(device) }()
		case err := <-saved:
			if err != nil {
				return fmt.Sprintf("it is synced, but %v", err)
			}
			return "its data is written back"
		case <-ctx.Done():
			return "its gateway is about to be killed, so what is not written back is lost"
		}
	}
}

package backend

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// slowAfter is how long a command waits before it checks whether an MDS answers at all.
	slowAfter = 700 * time.Millisecond
	// CheckTimeout bounds that check. Together they let a command say within 2 s that the MDS is
	// away, and leave time for another MDS to take over.
	CheckTimeout = 700 * time.Millisecond
	// checkTries bounds how often a failed check is repeated because this process got little CPU time. pulseEvery is
	// how often isStarved samples whether the process runs.
	checkTries = 8
	pulseEvery = 20 * time.Millisecond
)

// WhileMetaAnswers runs do, which may wait for the MDS. If that takes long, it checks again and again
// whether an MDS answers. If none does, it cancels do and returns the error of the check. A call that
// is only slow goes on for as long as ctx allows.
func WhileMetaAnswers(ctx context.Context, check, do func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var checking sync.WaitGroup
	var away error
	checking.Add(1)
	timer := time.AfterFunc(slowAfter, func() {
		defer checking.Done()
		for ctx.Err() == nil {
			if err := checkMeta(ctx, check, isStarved); err != nil && ctx.Err() == nil {
				away = err
				cancel(err)
				return
			}
			waits.Sleep(ctx, slowAfter)
		}
	})
	err := do(ctx)
	if timer.Stop() {
		return err
	}
	cancel(nil)
	checking.Wait()
	if err != nil && away != nil {
		return away
	}
	return err
}

// checkMeta returns an error only if no MDS answers; even an error counts as an answer. A check that times out is
// repeated if this process was starved of CPU meanwhile, or if the cluster has a slower time scale than the check
// assumed, because the timeout then says little about the MDS.
func checkMeta(ctx context.Context, check func(context.Context) error, starved func(context.Context, time.Time) bool) (err error) {
	scale := timing.Scale(1)
	for range checkTries {
		try, cancel := context.WithTimeout(ctx, scale.Stretch(CheckTimeout))
		began, doubtful := time.Now(), make(chan bool, 1)
		go func() { doubtful <- starved(try, began) }()
		err = check(try)
		cancel()
		if repeat := <-doubtful; !errors.Is(err, ErrUnreachable) {
			return nil
		} else if late, _ := errors.AsType[timing.Late](err); late.Scale > scale {
			scale = late.Scale
		} else if !repeat || ctx.Err() != nil {
			break
		}
	}
	return err
}

// isStarved waits until ctx ends, and reports whether this process was kept from running for more than a quarter of the
// time since began.
func isStarved(ctx context.Context, began time.Time) bool {
	var awake timing.Awake
	ran := awake.Tick(began, pulseEvery)
	for range waits.Ticks(ctx, pulseEvery) {
		ran += awake.Tick(time.Now(), 3*pulseEvery/2)
	}
	return ran < time.Since(began)*3/4
}

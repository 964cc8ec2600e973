package waits

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// within runs a test in virtual time, with a context that ends after a second, and checks how long it took.
func within(t *testing.T, want time.Duration, test func(context.Context, *testing.T)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		began := time.Now()
		test(ctx, t)
		if time.Since(began) != want {
			t.Errorf("it took %v, want %v", time.Since(began), want)
		}
	})
}

func TestNapEndsWithItsTimeAWakeUpOrItsContext(t *testing.T) {
	within(t, time.Second, func(ctx context.Context, t *testing.T) {
		wake := make(chan struct{}, 1)
		wake <- struct{}{}
		if woken, due, ended := Nap(ctx, Forever, wake), Nap(ctx, time.Millisecond, wake), Nap(ctx, Forever, wake); !woken || !due || ended {
			t.Errorf("Nap returned %v, %v and %v", woken, due, ended)
		}
	})
}

func TestPollingIsQuickAtFirstAndCheapLater(t *testing.T) {
	within(t, 3*time.Millisecond, func(ctx context.Context, t *testing.T) {
		began := time.Now()
		if err := PollFor(ctx, func() bool { return time.Since(began) >= 2*time.Millisecond }); err != nil {
			t.Error(err)
		}
	})
	within(t, time.Second, func(ctx context.Context, t *testing.T) {
		looks := 0
		if err := PollFor(ctx, func() bool { looks++; return false }); !errors.Is(err, context.DeadlineExceeded) || looks < 50 || looks > 60 {
			t.Errorf("%d looks in a second, and then %v", looks, err)
		}
		if err := PollFor(ctx, func() bool { return true }); err != nil {
			t.Errorf("a condition that already holds gave %v", err)
		}
	})
}

func TestHungCallIsLeftBehind(t *testing.T) {
	within(t, time.Second, func(ctx context.Context, t *testing.T) {
		released := make(chan struct{})
		defer close(released)
		hang := func() error { <-released; return nil }
		got := []error{Call(ctx, io.EOF, func() error { return io.ErrShortWrite }), Call(ctx, io.EOF, hang), Call(ctx, nil, hang)}
		if want := []error{io.ErrShortWrite, io.EOF, context.DeadlineExceeded}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestChangeDuringALookIsNotMissed(t *testing.T) {
	within(t, 0, func(ctx context.Context, t *testing.T) {
		var b Broadcast
		looks := 0
		if err := b.Until(ctx, func() bool { b.Wake(); looks++; return looks == 3 }); err != nil {
			t.Error(err)
		}
	})
}

func TestWorkerGetsEverythingUntilItsContextEnds(t *testing.T) {
	within(t, time.Second, func(ctx context.Context, t *testing.T) {
		work := make(chan int, 2)
		work <- 1
		work <- 2
		if got := slices.Collect(Each(ctx, work)); !slices.Equal(got, []int{1, 2}) {
			t.Errorf("got %v", got)
		}
	})
}

func TestGroupWaitsForWhatItStartedAndThenStartsNothing(t *testing.T) {
	within(t, time.Minute, func(ctx context.Context, t *testing.T) {
		var g Group
		life, stop := context.WithCancel(ctx)
		before := g.Start(life, func() { time.Sleep(time.Minute) })
		g.End(stop)
		if after := g.Start(life, func() { time.Sleep(time.Hour) }); !before || after {
			t.Errorf("started before the end: %v, and after it: %v", before, after)
		}
		g.Wait()
	})
}

func TestPeersAreAskedAtOnceAndSilentOnesLeftOut(t *testing.T) {
	within(t, 3*time.Second, func(_ context.Context, t *testing.T) {
		got := Gather([]int{1, 2, 3}, func(peer int) (int, bool) {
			time.Sleep(time.Duration(peer) * time.Second)
			return -peer, peer != 2
		})
		if !maps.Equal(got, map[int]int{1: -1, 3: -3}) {
			t.Errorf("got %v", got)
		}
	})
}

func TestWaitForALockCanBeGivenUp(t *testing.T) {
	within(t, time.Minute, func(ctx context.Context, t *testing.T) {
		var m Mutex
		m.Lock()
		time.AfterFunc(time.Minute, m.Unlock)
		if m.TryLock() || m.Acquire(ctx) || !m.Acquire(t.Context()) {
			t.Error("the lock was taken twice, or not when it was free")
		}
	})
}

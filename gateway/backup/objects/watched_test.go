package objects

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

type roundTripFunc func(*http.Request) (*http.Response, error)

func (f roundTripFunc) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

func TestOnlyAnAnswerEndsAHang(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var places SilenceWatch
		defer places.Hold(PlaceID{}, "")()
		for _, c := range []struct {
			what           string
			bytes          int // that go out, each followed by a pause
			pause          time.Duration
			status         int // 0 for an error
			during, atLast bool
		}{
			{"a slow upload", 10, 15 * time.Second, 200, false, false},
			{"a timeout", 1, time.Minute, 0, true, true},
			{"a timeout of a proxy", 1, time.Minute, 504, true, true},
			{"a refused connection", 1, 0, 0, true, false},
			{"a late answer", 1, time.Minute, 200, true, false},
		} {
			ctx, end := places.Begin(t.Context(), PlaceID{}, "")
			request, _ := http.NewRequestWithContext(ctx, http.MethodPut, "http://127.0.0.1/", strings.NewReader("0123456789"))
			var during bool
			_, _ = watchedTransport{roundTripFunc(func(r *http.Request) (*http.Response, error) {
				for range c.bytes {
					_, _ = r.Body.Read(make([]byte, 1))
					time.Sleep(c.pause)
					during = during || places.Hangs(PlaceID{})
				}
				if c.status == 0 {
					return nil, errors.New("no answer")
				}
				return &http.Response{StatusCode: c.status, Body: http.NoBody}, nil
			})}.RoundTrip(request)
			end()
			if during != c.during || places.Hangs(PlaceID{}) != c.atLast {
				t.Errorf("%s: hung meanwhile %t, and afterwards %t", c.what, during, places.Hangs(PlaceID{}))
			}
		}
	})
}

func TestADirectoryStaysHungWhileAnAbandonedCallRuns(t *testing.T) {
	dir := directory(t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		var places SilenceWatch
		defer places.Hold(PlaceID{}, "")()
		store := Watched(interruptible{dir}, func(ctx context.Context) (context.Context, func()) { return places.Begin(ctx, PlaceID{}, "") })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		thaw := make(chan int)
		_, _ = interrupt(ctx, dir, func() (int, error) { return <-thaw, nil })
		err := store.Put(t.Context(), "a", nil)
		time.Sleep(silenceTimeout)
		if err == nil || !places.Hangs(PlaceID{}) {
			t.Errorf("the directory does not hang: %v", err)
		}
		close(thaw)
		if err := store.Put(t.Context(), "a", nil); err != nil || places.Hangs(PlaceID{}) {
			t.Errorf("the directory still hangs: %v", err)
		}
	})
}

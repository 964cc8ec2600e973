package onset

import (
	"cmp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// want checks the cause and the age of what is listed for the key "k", or that nothing is.
func want(t *testing.T, b *Board[string, string], cause string, age time.Duration) {
	t.Helper()
	_, listed := b.Get("k")
	if f := b.All()["k"]; listed != (cause != "") || f.Cause != cause || listed && time.Since(f.Since) != age {
		t.Errorf("listed: %v, %q for %v; want %q for %v", listed, f.Cause, time.Since(f.Since), cause, age)
	}
}

func TestEachKindIsListedFromItsDelayToItsExpiry(t *testing.T) {
	for _, kind := range problem.Kinds() {
		synctest.Test(t, func(t *testing.T) {
			expired, r := 0, rules[kind]
			b := &Board[string, string]{Expired: func(string, Failure[string]) { expired++ }}
			b.Fail(kind, "k", "first")
			if r.failing > 0 {
				want(t, b, "", 0)
			}
			time.Sleep(r.failing + time.Second)
			if b.Fail(kind, "k", "second") {
				t.Errorf("%s: the second failure counts as the first", kind)
			}
			lasts := cmp.Or(r.expiry, time.Hour) - 1
			time.Sleep(lasts)
			want(t, b, "second", r.failing+time.Second+lasts)
			time.Sleep(time.Nanosecond)
			if r.expiry == 0 {
				b.OK("k")
			}
			want(t, b, "", 0)
			if (expired == 1) != (r.expiry > 0) || !b.Fail(kind, "k", "third") {
				t.Errorf("%s: it expired %d times, or has not ended", kind, expired)
			}
		})
	}
}

func TestACallCountsWhileItMakesNoProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, limit := new(Board[string, string]), WaitLimit(problem.SourceAway)
		w := b.Waiting(problem.SourceAway, "k", "slow")
		time.Sleep(limit / 2)
		want(t, b, "", 0)
		b.Fail(problem.SourceAway, "k", "refused")
		want(t, b, "refused", 0)
		time.Sleep(limit / 2)
		want(t, b, "slow", limit)
		b.OK("k")
		want(t, b, "slow", limit)
		w.Progress()
		want(t, b, "", 0)
		w.End()
		time.Sleep(limit)
		want(t, b, "", 0)
	})
}

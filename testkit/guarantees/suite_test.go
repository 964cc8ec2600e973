package guarantees

import (
	"path"
	"reflect"
	"runtime"
	"runtime/debug"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"
)

// promise is one item of the README's section "What to rely on".
type promise struct {
	title string
	rules []rule
	// elsewhere has the parts that do not depend on a pair of a front end and a backend.
	elsewhere []string
}

// rule is one row of the table.
type rule struct {
	text   string
	check  func(*cell)
	limits []*limit
}

// name is that of the rule's check.
func (r rule) name() string {
	return path.Ext(runtime.FuncForPC(reflect.ValueOf(r.check).Pointer()).Name())[1:]
}

// limitOf returns why a cell is impossible, or nil if it must pass.
func (r rule) limitOf(f *frontEnd, b *backendKind) *limit {
	for _, l := range slices.Concat(r.limits, of(noRelay)) {
		if l.covers(f, b) {
			return l
		}
	}
	return nil
}

func allRules() (all []rule) {
	for _, p := range promises {
		all = append(all, p.rules...)
	}
	return all
}

func allPairs(yield func(*frontEnd, *backendKind) bool) {
	for _, b := range backends {
		for _, f := range frontEnds {
			if !yield(f, b) {
				return
			}
		}
	}
}

func TestGuarantees(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(300)) // hundreds of short-lived gateways leave much garbage
	shared := map[*backendKind]storage{}
	for _, b := range backends {
		if b.costly {
			shared[b] = b.start(t)
		}
	}
	var cells errgroup.Group
	cells.SetLimit(cellsAtOnce)
	for _, r := range allRules() {
		for f, b := range allPairs {
			if r.limitOf(f, b) != nil {
				continue
			}
			for _, encrypted := range of(false, true) {
				name := path.Join(r.name(), f.name, b.name)
				if encrypted {
					name += " encrypted"
				}
				if encrypted && (!b.encrypts || testing.Short() && f != viaNBD) {
					continue
				}
				cells.Go(func() error {
					t.Run(name, func(t *testing.T) {
						defer func() {
							if t.Skipped() {
								t.Error("a cell must pass, or have a limit that says why it cannot")
							}
						}()
						c := newCell(t, f, b, shared[b])
						c.encrypted = encrypted
						r.check(c)
					})
					return nil
				})
			}
		}
	}
	must(t, cells.Wait())
}

func TestEveryRuleRunsAndEveryLimitApplies(t *testing.T) {
	for _, p := range promises {
		if len(p.rules)+len(p.elsewhere) == 0 {
			t.Errorf("nothing shows the promise %q", p.title)
		}
	}
	for _, r := range allRules() {
		used := map[*limit]bool{}
		for f, b := range allPairs {
			used[r.limitOf(f, b)] = true
		}
		if !used[nil] {
			t.Errorf("%s runs nowhere", r.name())
		}
		for _, l := range r.limits {
			if !used[l] || l.reason == "" {
				t.Errorf("%s has a limit without a cell or without a reason: %q", r.name(), l.reason)
			}
		}
	}
}

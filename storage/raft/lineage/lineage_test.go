package lineage

import "testing"

func TestAHistoryIsTrustedUnlessItLacksAChange(t *testing.T) {
	h := History{Runs: []Run{{Writer: 7, First: 10, Last: 19}, {Writer: 9, First: 20, Last: 30}}, Since: 10, Last: 30, Era: 1}
	for name, c := range map[string]struct {
		seen    Mark
		verdict Verdict
		action  Action
	}{
		"the newest change":               {Mark{30, 9, 1}, Contained, Trust},
		"an earlier writer's last change": {Mark{19, 7, 0}, Contained, Trust},
		"before all that is remembered":   {Mark{9, 5, 0}, Forgotten, Trust},
		"after the end":                   {Mark{31, 9, 1}, Ahead, Refuse},
		"a writer went on further":        {Mark{20, 7, 1}, Diverged, Refuse},
		"a writer began earlier":          {Mark{9, 9, 1}, Diverged, Refuse},
		"a writer that is not known":      {Mark{25, 8, 1}, Diverged, Refuse},
		"lost before a recovery":          {Mark{31, 7, 0}, Superseded, Discard},
	} {
		if got := Compare(h, c.seen); got != c.verdict || got.Action() != c.action {
			t.Errorf("%s: verdict %d with action %d, want %d with %d", name, got, got.Action(), c.verdict, c.action)
		}
	}
}

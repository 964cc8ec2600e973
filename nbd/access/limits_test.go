package access

import (
	"fmt"
	"strings"
	"testing"
)

func TestAClientNearTheLimitOfItsRulesIsNamed(t *testing.T) {
	meta := openMeta(t)
	name := func(i int) string { return fmt.Sprintf("%0242d", i) } // so a rule takes 256 bytes, and 1023 fit
	rules := make([]Rule, 819)
	for i := range rules {
		rules[i].Volume = name(i)
	}
	data, err := encode(rules)
	must(t, err)
	_, err = meta.PutRecord(t.Context(), keyPrefix+"vm", data, 0)
	must(t, err)

	create(t, meta, name(len(rules)))
	r := newRules(t, meta)
	must(t, r.Allow(t.Context(), Rule{Client: "vm", Volume: name(len(rules))}))
	if got := r.LimitWarnings(); len(got) != 1 || !strings.Contains(got[0], "NBD client vm has") {
		t.Errorf("at 80 %%: %q", got)
	}
	must(t, r.Disallow(t.Context(), "vm", name(0)))
	if got := r.LimitWarnings(); len(got) != 0 {
		t.Errorf("below 80 %%: %q", got)
	}
}

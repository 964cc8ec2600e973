package main

import (
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/pki"
)

func TestStatusWarnsOfOpenNBD(t *testing.T) {
	w := table.NewWriter()
	statusViewOf(gateway.Status{OpenNBD: []string{"10.0.0.1:10809"}}, nil).Table(w)
	if got := w.Render(); !strings.Contains(got, "10.0.0.1:10809: NBD is open") {
		t.Error(got)
	}
}

func TestTaskThatIsDoneHasAWarningAndNoError(t *testing.T) {
	w := table.NewWriter()
	taskList{{State: "done", Error: "old data stays"}, {State: "failed", Error: "no space"}, {State: "done"}}.Table(w)
	if got := w.Render(); !strings.Contains(got, "warning: old data stays") || strings.Count(got, "warning") != 1 {
		t.Error(got)
	}
}

func TestForgetSaysThatClientsStay(t *testing.T) {
	dir := t.TempDir()
	if _, err := pki.Found(dir); err != nil {
		t.Fatal(err)
	}
	var said strings.Builder
	code := run(t.Context(), []string{"curve-nbd", "cert", "renew", "--forget", "--force", "--tls-dir", dir}, &said, &said)
	if code != 0 || !strings.Contains(said.String(), "cert revoke NAME") {
		t.Errorf("exit code %d: %s", code, &said)
	}
}

func TestDisallowNamesTheRuleThatIsLeft(t *testing.T) {
	left := []*controlpb.Permission{{Client: "k", Volume: "/"}, {Client: "k", Volume: "db/", ReadOnly: true}}
	for _, c := range []struct{ client, volume, want string }{
		{"k", "a", "warning: k may still read and write a, by the rule for /\n"},
		{"k", "db/a", "warning: k may still read db/a, by the rule for db/\n"},
		{"other", "a", ""},
	} {
		if got := stillAllowed(&controlpb.Permission{Client: c.client, Volume: c.volume}, left); got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

package e2e

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/testkit/faults"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// mirrorSite is a gateway that takes mirrors over TLS, and serves its own clients on a unix socket.
type mirrorSite struct {
	*gateway
	listens, certificate string
}

// newMirrorSite serves a store, and issues a certificate to the client "other-site".
func newMirrorSite(t *testing.T, store ...string) *mirrorSite {
	address, err := faults.FreeAddress()
	must(t, err)
	s := &mirrorSite{listens: address, certificate: filepath.Join(t.TempDir(), "certificate")}
	s.gateway = serve(t, nil, append(store, "--nbd-listen", "unix:"+socketDir(t)+"/nbd", "--nbd-listen", "tcp:"+address, "--nbd-tls", "on")...)
	s.must("cert", "client", "other-site", "--to", s.certificate)
	return s
}

func (s *mirrorSite) uri(path string) string {
	return "nbds://" + s.listens + "/" + path + "?tls-certificates=" + s.certificate
}

func (g *gateway) mirror(volume string) api.Mirror {
	return mustJSON[[]api.Mirror](g, "volume", "mirror", "list", volume)[0]
}

// history describes the snapshots of users by name, size, time and contents.
func (g *gateway) history(volume string) (all []string) {
	for _, s := range mustJSON[[]api.Volume](g, "volume", "snapshot", "list", volume) {
		if name := strings.TrimPrefix(s.Name, volume); !strings.HasPrefix(name, "@mirror-") {
			all = append(all, fmt.Sprint(name, " ", s.SizeBytes, " ", s.CreatedAt, " ", crc32.ChecksumIEEE([]byte(g.must("volume", "export", s.Name, "-")))))
		}
	}
	return all
}

// withHistory makes the volume v, which grows between its snapshots, and returns what it holds.
func (g *gateway) withHistory() []byte {
	model, rng := bytes.Repeat([]byte("history"), 2<<20), rand.New(rand.NewPCG(1, 2))
	g.must("volume", "create", "v", itoa(len(model)))
	g.brieflyOpen("v", func(v marked) { must(g.t, v.Write(g.t.Context(), model, 0, 0)) })
	for i := range 3 {
		model = append(model, make([]byte, 100001)...)
		g.mustAll("volume snapshot create v@"+itoa(i), "volume resize v "+itoa(len(model)))
		g.scribble("v", model, rng)
	}
	return model
}

var _ = tier.Add(TestSnapshotsTravelWithCopiesAndMirrors, tier.Quick)

func TestSnapshotsTravelWithCopiesAndMirrors(t *testing.T) {
	t.Parallel()
	a, b := serve(t, nil, "--data-dir", t.TempDir()), newMirrorSite(t, "--data-dir", t.TempDir())
	model := a.withHistory()
	time.Sleep(time.Second) // Times are shown in seconds.
	a.mustAll("volume allow v --client vm", "volume copy v bare --no-snapshots")
	wantExit(t, a.cli("volume", "copy", "v", "copy", "--to", b.control), 0, "the access of the client vm")
	b.mustAll("volume allow far --client other-site --create")
	a.mustAll("volume mirror set v --to "+b.uri("far"), "volume mirror sync v")
	want := a.history("v")
	for _, name := range []string{"copy", "far"} {
		b.wantVolume(name, model)
		if !slices.Equal(b.history(name), want) {
			t.Errorf("%s has %q, want %q", name, b.history(name), want)
		}
	}
	a.mustAll("volume snapshot rm v@0", "volume mirror sync v")
	if v := mustJSON[api.Volume](b.gateway, "volume", "info", "far"); !slices.Equal(b.history("far"), want[1:]) || v.Mirror.LagSeconds == nil || len(a.history("bare")) > 0 {
		t.Errorf("the secondary is %+v, with %q", v, b.history("far"))
	}
	wantExit(t, b.cli("volume", "schedule", "set", "far", "--every", "1h", "--keep-last", "1"), 0, "")
	if all := mustJSON[[]api.Schedule](b.gateway, "volume", "schedule", "list"); !all[0].Paused {
		t.Errorf("the schedules of the secondary are %+v", all)
	}
}

var _ = tier.Add(TestMirrorRefusesBadInputAndChangesNothing, tier.Quick)

func TestMirrorRefusesBadInputAndChangesNothing(t *testing.T) {
	t.Parallel()
	a, b := newMirrorSite(t, "--data-dir", t.TempDir()), newMirrorSite(t, "--data-dir", t.TempDir())
	a.mustAll("volume create v 1M", "volume create w 1M", "volume allow copy --client other-site --create")
	b.mustAll("volume allow v --client other-site --create", "volume allow w --client other-site --create", "volume create w 1M", "volume allow team/ --client other-site")
	b.mustAll("volume create purged 1M", "volume allow purged --client other-site", "volume rm purged --purge")
	stranger := &mirrorSite{listens: b.listens, certificate: t.TempDir() + "/certificate"}
	wantExit(t, cli(t, []string{"CURVE_TLS_DIR=" + t.TempDir()}, "cert", "client", "other-site", "--to", stranger.certificate), 0, "")
	foreign := socketDir(t) + "/s"
	qemuNBD(t, writeImage(t, 1<<20), foreign, "--persistent")
	for arguments, cure := range map[string]string{
		"v":                                      "--to",
		"v w --to " + b.uri(""):                  "overwrites no volume",
		"v w --to " + b.uri("v"):                 "directory",
		"v v --to " + b.uri(""):                  "each volume once",
		"v --to " + b.uri("team/v"):              "volume allow",
		"v --to " + b.uri("purged"):              "--create",
		"v --to " + a.uri("copy"):                "same store",
		"v --to " + stranger.uri("v"):            "cert client",
		"v --to nbd+unix:///v?socket=" + foreign: "upgrade",
		"v --to nbd+unix:///v?socket=/no/socket": "must run",
		"v --every 1ms --to " + b.uri("v"):       "--every",
		"v --pool bulk --to " + b.uri("v"):       "only a cluster",
	} {
		if o := a.cli(strings.Fields("volume mirror set " + arguments)...); o.code == 0 || !strings.Contains(o.stderr, cure) {
			t.Errorf("%s: exit code %d: %s", arguments, o.code, o.stderr)
		}
	}
	if len(mustJSON[[]api.Mirror](a.gateway, "volume", "mirror", "list"))+len(a.history("v")) != 0 || len(mustJSON[[]api.Volume](b.gateway, "volume", "list")) != 1 {
		t.Fatal("a refused command has left something")
	}
	a.mustAll("volume mirror set v --to "+b.uri("v"), "volume mirror sync v")
	b.eventually("no event says who has created the secondary", func() bool {
		return regexp.MustCompile(`other-site.* volume create +v `).MatchString(b.must("events"))
	})
	round := mustJSON[[]api.Volume](b.gateway, "volume", "snapshot", "list", "v")[0].Name
	for _, line := range []string{"rm v", "resize v 2M", "snapshot create v@s", "snapshot rm " + round, "snapshot rollback --discard " + round, "mirror promote v"} {
		wantExit(t, b.cli(strings.Fields("volume "+line)...), exitBusy, "volume mirror")
	}
	wantExit(t, b.cli("volume", "mirror", "promote", "v", "--force"), 0, "may be lost")
	wantExit(t, a.cli("volume", "mirror", "sync", "v"), exitBusy, "both sites are primaries")
	a.awaitHealth("has stopped")
}

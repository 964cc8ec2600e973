package curvebs_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/testkit/curvetest"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/virtual"
	"github.com/opencurve/curve-nbd/volume"
)

const (
	block   = 4096
	chunk   = 16 << 20
	segment = 1 << 30
	size    = 10 << 30
)

// rig is a cluster, and a user with a new name.
type rig struct {
	*testing.T
	curvetest.Tools
	// fake is nil on a real cluster.
	fake *curvetest.Cluster
	user string
}

// anywhere runs a test on the real cluster if there is one, and otherwise on the test server as each release
// that was tried.
func anywhere(t *testing.T, test func(*rig)) {
	if real := curvetest.Real(); len(real) > 0 {
		test(&rig{T: t, Tools: curvetest.Tools{T: t, MDS: real}, user: "u" + strings.ToLower(rand.Text()[:8])})
		return
	}
	for _, release := range triedReleases {
		t.Run(release, func(t *testing.T) { simulated(t, curvetest.Options{Release: release}, test) })
	}
}

var triedReleases = []string{"1.2.6", "2.8"}

// needs skips a test on a release that lacks a call.
func (r *rig) needs(call curvepb.Calls) {
	name := r.host("observer").cluster.Release()
	if !slices.ContainsFunc(curvepb.Releases, func(known curvepb.Release) bool { return known.Name == name && known.Has(call) }) {
		r.Skipf("release %s lacks %s", name, curvepb.OptionalMethods[call].Name)
	}
}

// simulated runs a test on the test server, in virtual time.
func simulated(t *testing.T, o curvetest.Options, test func(*rig)) {
	virtual.Run(t, func(t *testing.T) {
		fake := curvetest.Start(t, o)
		test(&rig{T: t, Tools: curvetest.Tools{T: t, MDS: fake.MDS()}, fake: fake, user: "alice"})
	})
}

// name is the name of a volume in the user's directory, and path is how CurveBS writes it.
func (r *rig) name(base string) string { return r.user + "/" + base }
func (r *rig) path(base string) string { return "/" + r.name(base) }

func (r *rig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// fails checks the class of an error, and that its text has some words.
func (r *rig) fails(err, class error, words ...string) {
	r.Helper()
	if !errors.Is(err, class) {
		r.Fatalf("got %v, want %v", err, class)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			r.Errorf("%q does not say %q", err, w)
		}
	}
}

func errOf[T any](_ T, err error) error { return err }

func asRoot(o *curvebs.Options, _ *gateway.Options) {
	o.User, o.Password = curvebs.Root, curvetest.RootPassword
}
func takingOver(_ *curvebs.Options, o *gateway.Options) { o.TakeOver = true }
func forced(o *curvebs.Options, _ *gateway.Options)     { o.ForceTakeOver = true }
func unfenced(o *curvebs.Options, _ *gateway.Options)   { o.Unfenced = true }

type option = func(*curvebs.Options, *gateway.Options)

// host is a gateway with its own client of the cluster.
type host struct {
	*gateway.Gateway
	rig     *rig
	cluster *curvebs.Cluster
}

func (r *rig) host(owner string, options ...option) *host {
	r.Helper()
	o, g := curvebs.Options{MDS: r.MDS, User: r.user, Owner: owner, Dial: virtual.Dial}, gateway.Options{Owner: owner}
	for _, set := range options {
		set(&o, &g)
	}
	cluster, err := curvebs.Connect(r.Context(), o)
	r.must(err)
	h := &host{gateway.New(cluster.Meta(), cluster.Chunks(), g), r, cluster}
	r.Cleanup(h.stop)
	return h
}

func (h *host) stop() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = h.Close(ctx)
	h.cluster.Close()
}

// crash ends the client without a word to the cluster.
func (h *host) crash() {
	h.cluster.Close()
	h.stop()
}

func (h *host) create(base string) backend.VolumeInfo {
	h.rig.Helper()
	info, err := h.CreateVolume(h.rig.Context(), backend.VolumeSpec{Name: h.rig.name(base), Size: size})
	h.rig.must(err)
	return info
}

// disk is an open volume.
type disk struct {
	*gateway.Handle
	rig *rig
}

func (h *host) open(base string) disk {
	h.rig.Helper()
	handle, err := h.Open(h.rig.Context(), h.rig.name(base))
	h.rig.must(err)
	return disk{handle, h.rig}
}

func (h *host) follow(base string) disk {
	h.rig.Helper()
	handle, err := h.OpenToRead(h.rig.Context(), h.rig.name(base))
	h.rig.must(err)
	return disk{handle, h.rig}
}

// newDisk creates the volume v, and opens it.
func (h *host) newDisk() disk {
	h.rig.Helper()
	h.create("v")
	return h.open("v")
}

func filled(b byte, n int) []byte { return bytes.Repeat([]byte{b}, n) }

// put writes a block of one byte.
func (d disk) put(off int64, b byte) {
	d.rig.Helper()
	d.rig.must(d.Write(d.rig.Context(), filled(b, block), off))
}

// putLater begins to write a block.
func (d disk) putLater(off int64, b byte) <-chan error {
	done := make(chan error, 1)
	go func() { done <- d.Write(d.rig.Context(), filled(b, block), off) }()
	return done
}

func (d disk) want(off int64, want []byte) {
	d.rig.Helper()
	got := filled(0xEE, len(want))
	d.rig.must(d.Read(d.rig.Context(), got, off))
	for i := range got {
		if got[i] != want[i] {
			d.rig.Fatalf("byte %d is %#x, want %#x", off+int64(i), got[i], want[i])
		}
	}
}

func (d disk) has(off int64, b byte) {
	d.rig.Helper()
	d.want(off, filled(b, block))
}

type signal chan struct{}

func (s signal) RequestDone(*volume.Request) { close(s) }

func (d disk) do(op backend.OpKind, flags backend.Flags, off, length int64) error {
	done := make(signal)
	r := &volume.Request{Op: op, Flags: flags, Off: off, Len: length, Done: done}
	d.Submit(r)
	<-done
	return r.Err
}

// allocated returns the offsets at which data begins and ends.
func (d disk) allocated() (edges []int64) {
	d.rig.Helper()
	extents, err := d.Extents(d.rig.Context(), 0, d.Info().Size, 1000, nil)
	d.rig.must(err)
	off := int64(0)
	for _, e := range extents {
		if !e.Hole {
			edges = append(edges, off, off+e.Length)
		}
		off += e.Length
	}
	return edges
}

// eventually waits for a condition that a renewal brings about.
func (r *rig) eventually(what string, holds func() bool) {
	r.Helper()
	poll.Wait{Limit: 20 * time.Second, Every: 50 * time.Millisecond}.Until(r, what, holds)
}

// troubled says whether a trouble of the host has some words.
func (h *host) troubled(words string) bool {
	for _, t := range h.cluster.Troubles() {
		if strings.Contains(t.What, words) {
			return true
		}
	}
	return false
}

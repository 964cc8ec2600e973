package replicated_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const secret = "open-sesame"

func (o *one) must(err error) {
	o.t.Helper()
	if err != nil {
		o.t.Fatal(err)
	}
}

// upgrade restarts an MDS with a file of its own for store keys.
func (o *one) upgrade() {
	o.stop()
	o.keys = storekey.Load(filepath.Join(o.t.TempDir(), storekey.FileName))
	o.must(o.start())
}

func (g group) awaitWarning(part string) {
	eventually(g[0].t, "the MDS says "+part, func() bool {
		all, _ := g.leader().currentMDS().LimitWarnings(g[0].t.Context())
		return strings.Contains(strings.Join(all, "\n"), part)
	})
}

func (g group) wantSecret() {
	g[0].t.Helper()
	r, err := g.leader().currentMDS().Record(g[0].t.Context(), "iscsi/kept")
	if err != nil || !strings.Contains(string(r.Data), secret) {
		g[0].t.Errorf("the record is %s: %v", r.Data, err)
	}
}

func TestOldSecretsAreWipedOnceEveryServerIsUpgraded(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		m := g.leader().withCopyset()
		for i := range 8 { // large ones, so that their pages stay free
			key := fmt.Sprint("task/", i)
			v, err := m.PutRecord(t.Context(), key, fmt.Appendf(nil, `{"pad":%q,"key":%q}`, strings.Repeat("x", 100<<10), secret), 0)
			g[0].must(err)
			g[0].must(m.DeleteRecord(t.Context(), key, v))
		}
		_, err := m.PutRecord(t.Context(), "iscsi/kept", fmt.Appendf(nil, `{"secret":%q}`, secret), 0)
		g[0].must(err)
		copyDir, staleDir := t.TempDir(), t.TempDir()
		stale := g.leader().startHolder(staleDir)
		stale.awaitCopy()
		stale.stop()
		kept, err := os.Open(filepath.Join(staleDir, "metadata.db")) // shows what becomes of the file once it is replaced
		g[0].must(err)
		defer kept.Close()

		for _, o := range g[:2] {
			o.upgrade()
		}
		if g.leader() == g[2] {
			_, err := g[2].member.HandOver(t.Context(), 0)
			g[0].must(err)
		}
		g.awaitWarning("mds3 cannot take the store key")
		g[2].upgrade()
		g.awaitWarning("a chunkserver runs 0.5.0")
		g.leader().startHolder(copyDir).awaitCopy()
		if len(testkit.FilesWith(copyDir, secret)) == 0 {
			t.Fatal("the secret was sealed beside a chunkserver of 0.5.0")
		}
		leader := g.leader()
		leader.must(leader.store().Update(t.Context(), func(tx store.Txn) error { return store.PutClusterVersion(tx, version.Release6) }))
		_, err = leader.member.HandOver(t.Context(), 0) // the next leader reads the version
		leader.must(err)
		for _, dir := range []string{g[0].dir, g[1].dir, g[2].dir, copyDir} {
			poll.Wait{Limit: 2 * time.Minute, Every: time.Second}.Until(t, dir+" has no secret", func() bool { return len(testkit.FilesWith(dir, secret)) == 0 })
		}
		g.leader().startHolder(staleDir).awaitCopy()
		old := make([]byte, 4<<20)
		if n, _ := kept.ReadAt(old, 0); n == 0 || strings.Contains(string(old), secret) {
			t.Errorf("the replaced copy of %d bytes still has the secret", n)
		}

		for _, o := range g { // each has the key in its file, and a log that opens
			o.stop()
			o.keys = storekey.Load(o.keys.Path())
			if o.keys.Len() == 0 {
				t.Errorf("%s has no key", o.keys.Path())
			}
		}
		for _, o := range g {
			o.must(o.start())
		}
		g.wantSecret()
	})
}

func TestAnMDSHasTheStoreKeyBeforeItCanLead(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		first, second := newOne(t), newOne(t)
		first.upgrade()
		_, err := first.currentMDS().PutRecord(t.Context(), "iscsi/kept", fmt.Appendf(nil, `{"secret":%q}`, secret), 0)
		first.must(err)
		second.keys = storekey.Load(filepath.Join(t.TempDir(), storekey.FileName))
		second.must(second.start(first.address))
		_, err = first.member.Service().Join(t.Context(), &pb.JoinRequest{Uuid: "old", Address: "127.0.0.1:1", Version: version.Release5})
		refused(t, "an MDS of 0.5.0", err, backend.ErrNotSupported, "upgrade")
		var stored backend.Record
		first.must(first.store().View(t.Context(), func(tx store.Txn) (err error) {
			stored, err = store.GetRecord(tx, "iscsi/kept")
			return err
		}))
		opened := storekey.Load(second.keys.Path()).Unseal(stored)
		if strings.Contains(string(stored.Data), secret) || !strings.Contains(string(opened.Data), secret) {
			t.Errorf("%s is read as %s", stored.Data, opened.Data)
		}
	})
}

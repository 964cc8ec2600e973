package replicated_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/storage/mds/backup"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func (o *one) failure() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.failed
}

// awaitEnd waits until it gives up, with these words.
func (o *one) awaitEnd(words string) {
	o.t.Helper()
	eventually(o.t, "it ends", func() bool { return o.failure() != nil })
	if err := o.failure(); !strings.Contains(err.Error(), words) {
		o.t.Errorf("it does not say %q: %v", words, err)
	}
}

// restartIn starts it at its address, with another directory.
func (o *one) restartIn(dir string) {
	o.t.Helper()
	o.stop()
	o.dir = dir
	if err := o.start(); err != nil {
		o.t.Fatal(err)
	}
}

// TestTheFirstMDSComesBackEmpty: it never needed --join, so it begins a cluster of its own.
func TestTheFirstMDSComesBackEmpty(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		g[0].restartIn(t.TempDir())
		g[0].awaitEnd("mds remove mds1")
		g[1:].leader()
	})
}

// TestAnotherClusterRemovesNoMember: a member without a leader asks at the addresses of the others whether it
// was removed.
func TestAnotherClusterRemovesNoMember(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		other := startOne(t)
		other.withCopyset()
		other.stop()
		g := startGroup(t, 3)
		g[2].stop()
		g[0].restartIn(other.dir)
		g[0].store()
		if err := g[1].member.AskAgain(); err == nil || errors.Is(err, backend.ErrNotFound) {
			t.Errorf("the other cluster answers: %v", err)
		}
		claim := &pb.WhoRequest{Cluster: g[1].member.Cluster(), Expected: 1}
		if _, err := g[0].member.Service().Who(t.Context(), claim); err != nil || g[0].failure() != nil {
			t.Errorf("a cluster that is in use gives way: %v, %v", err, g[0].failure())
		}
	})
}

// TestAClientStaysWithItsCluster: another one would tell a gateway that its volumes do not exist.
func TestAClientStaysWithItsCluster(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := startOne(t)
		o.withCopyset()
		meta, err := remote.DialMeta([]string{o.address}, remote.MetaOptions{Dialer: virtual.Dial, CallTimeout: time.Second})
		if err != nil {
			t.Fatal(err)
		}
		defer meta.Close()
		eventually(t, "it knows the MDS", func() bool {
			list, _ := meta.MDS(t.Context())
			return len(list) == 1 && list[0].Alive
		})
		own := o.dir
		o.restartIn(t.TempDir())
		eventually(t, "the client says why it is not served", func() bool {
			err := meta.Check(t.Context())
			if !errors.Is(err, backend.ErrUnreachable) {
				t.Fatalf("an MDS of another cluster answers: %v", err)
			}
			return strings.Contains(err.Error(), "mds rebuild")
		})
		o.restartIn(own)
		eventually(t, "its own MDS answers", func() bool { return meta.Check(t.Context()) == nil })
	})
}

// TestMembersFromBeforeARestoreEnd: they were taken for lost, and are a majority of their own.
func TestMembersFromBeforeARestoreEnd(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		dir := t.TempDir()
		if err := backup.RestoreCopy(time.Now(), filepath.Join(dir, replicated.FileName), time.Now(), g[0].member.CopyTo); err != nil {
			t.Fatal(err)
		}
		g[2].stop()
		g[0].restartIn(dir)
		g[1].awaitEnd("restored")
		if err := g[2].start(); err == nil { // the answer came late
			g[2].awaitEnd("restored")
		} else if !strings.Contains(fmt.Sprint(err), "restored") {
			t.Errorf("one that starts: %v", err)
		}
		if err := put(t.Context(), g[0].store(), "zz", "v"); err != nil {
			t.Errorf("the restored one: %v", err)
		}
	})
}

func TestRestoredMetadataStartWithTheSettingsOfAMemberThatHadJoined(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		g := startGroup(t, 3)
		g[1].stop()
		g[1].dir = t.TempDir()
		if err := backup.RestoreCopy(time.Now(), filepath.Join(g[1].dir, replicated.FileName), time.Now(), g[0].member.CopyTo); err != nil {
			t.Fatal(err)
		}
		if err := g[1].start(g[0].address); !strings.Contains(fmt.Sprint(err), "still runs") {
			t.Fatalf("beside the former group: %v", err)
		}
		g[0].stop()
		g[2].stop()
		if err := g[1].start(g[0].address); err != nil {
			t.Fatal(err)
		}
		if err := put(t.Context(), g[1].store(), "zz", "v"); err != nil {
			t.Error(err)
		}
	})
}

package replicated_test

import (
	"compress/gzip"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// TestMetadataOfAClusterWithoutAGroupOpen reads testdata/layout2.db.gz, which the MDS of a program
// wrote that knew no groups. It becomes the first of one, and others join.
func TestMetadataOfAClusterWithoutAGroupOpen(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		o := newOne(t)
		unzip(t, "testdata/layout2.db.gz", filepath.Join(o.dir, replicated.FileName))
		if err := o.start(); err != nil {
			t.Fatal(err)
		}
		m := o.currentMDS()
		v, err := m.Volume(t.Context(), "pool/pg")
		if err != nil || v.Size != 4<<30 || v.Epoch != 1 {
			t.Errorf("volume %+v, %v", v, err)
		}
		segments, err := m.Segments(t.Context(), v.ID)
		if err != nil || len(segments) != 1 || segments[0].Index != 2 {
			t.Errorf("segments %+v, %v", segments, err)
		}
		servers, err := m.Servers(t.Context())
		if err != nil || len(servers) != 3 {
			t.Fatalf("chunkservers %+v, %v", servers, err)
		}
		answer, err := m.Heartbeat(t.Context(), backend.Report{Server: servers[0].ID, UUID: servers[0].UUID})
		if err != nil || len(answer.Replicas) != 2 || answer.Metadata.History == "" {
			t.Errorf("a chunkserver is told %+v, %v", answer, err)
		}
		b, c := startOne(t, o.address), startOne(t, o.address)
		eventually(t, "all three vote", func() bool { return b.voters() == 3 && c.voters() == 3 })
	})
}

func unzip(t *testing.T, from, to string) {
	t.Helper()
	in, err := os.Open(from)
	if err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	content, err := gzip.NewReader(in)
	if err != nil {
		t.Fatal(err)
	}
	out, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	_, err = io.Copy(out, content)
	if err == nil {
		err = out.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
}

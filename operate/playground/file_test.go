package playground

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/process"
)

func sampleFile() *file {
	f := &file{
		Format: fileFormat, Copysets: 6, Replicas: 3, ChunkserverFlags: []string{"--log-level=debug"},
		Members: []member{{ID: "mds1", Role: roleMDS, Address: "127.0.0.1:6700", HTTPAddress: "127.0.0.1:6701",
			Process: process.ID{PID: 100, StartTicks: 1, BootID: "b"}}},
	}
	f.add([]int{6710, 6711, 6712, 6713, 6714, 6715, 6716, 6717, 6718, 6719, 6720, 6721, 6722})
	return f
}

// makeCluster is a cluster of which nothing runs.
func makeCluster(t *testing.T, f *file) *Cluster {
	t.Helper()
	c := &Cluster{Dir: filepath.Join(t.TempDir(), "deep", "cluster")}
	if err := errors.Join(c.makeDir(), c.save(f)); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestClusterFileSurvivesSaveAndRead(t *testing.T) {
	c := makeCluster(t, sampleFile())
	if again, err := c.read(); err != nil || !reflect.DeepEqual(again, sampleFile()) {
		t.Errorf("read %+v, %v; want %+v", again, err, sampleFile())
	}
	if err := c.makeDir(); err != nil {
		t.Errorf("a cluster's directory is taken for a foreign one: %v", err)
	}
}

func TestClusterFilesThatAreWrongAreRefused(t *testing.T) {
	change := func(from, to string) func(string) string {
		return func(s string) string {
			if !strings.Contains(s, from) {
				panic("the sample has no " + from)
			}
			return strings.Replace(s, from, to, 1)
		}
	}
	for _, c := range []struct {
		name   string
		change func(string) string
		want   error
		says   string
	}{
		{"newer format", change(`"format":1`, `"format":2,"future":true`), backend.ErrNotSupported, "format 2"},
		{"no format", change(`"format":1,`, ``), backend.ErrInvalid, "format 0"},
		{"unknown key", change(`"format":1`, `"format":1,"extra":1`), backend.ErrInvalid, "extra"},
		{"no JSON", func(string) string { return "holiday" }, backend.ErrInvalid, "JSON"},
		{"two documents", func(s string) string { return s + s }, backend.ErrInvalid, "JSON"},
		{"too large", func(s string) string { return s + strings.Repeat(" ", maxFile) }, backend.ErrInvalid, "bytes"},
		{"id that leaves the directory", change(`"id":"cs1"`, `"id":"../cs1"`), backend.ErrInvalid, "../cs1"},
		{"id of another role", change(`"id":"cs1"`, `"id":"mds2"`), backend.ErrInvalid, "mds2"},
		{"same id twice", change(`"id":"cs1"`, `"id":"cs2"`), backend.ErrInvalid, "twice"},
		{"unknown role", change(`"role":"mds"`, `"role":"boss"`), backend.ErrInvalid, "boss"},
		{"two MDS", change(`"id":"cs1","role":"chunkserver"`, `"id":"mds2","role":"mds"`), backend.ErrInvalid, "2 MDS"},
		{"address without port", change(`127.0.0.1:6710`, `127.0.0.1`), backend.ErrInvalid, "127.0.0.1"},
		{"negative pid", change(`"pid":100`, `"pid":-1`), backend.ErrInvalid, "-1"},
		{"no copysets", change(`"copysets":6`, `"copysets":0`), backend.ErrInvalid, "0 copysets"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b, err := json.Marshal(sampleFile())
			if err != nil {
				t.Fatal(err)
			}
			_, err = decode([]byte(c.change(string(b))))
			if !errors.Is(err, c.want) || !strings.Contains(err.Error(), c.says) {
				t.Errorf("got %v, want %v that says %q", err, c.want, c.says)
			}
		})
	}
}

func FuzzClusterFile(f *testing.F) {
	b, err := json.Marshal(sampleFile())
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Add([]byte(`{"format":2}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		file, err := decode(b)
		if err != nil {
			if !errors.Is(err, backend.ErrInvalid) && !errors.Is(err, backend.ErrNotSupported) {
				t.Fatalf("%v is of no kind", err)
			}
			return
		}
		for _, m := range file.Members {
			if strings.ContainsAny(m.ID, "/.") {
				t.Fatalf("id %q is no file name", m.ID)
			}
		}
		encoded, err := json.Marshal(file)
		if err != nil {
			t.Fatal(err)
		}
		again, err := decode(encoded)
		if err != nil || !reflect.DeepEqual(file.Members, again.Members) {
			t.Fatalf("%s became %s (%v)", b, encoded, err)
		}
	})
}

func TestForeignDirectoriesAreLeftAlone(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "holiday.jpg")
	if err := os.WriteFile(file, []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{dir, file} {
		c := &Cluster{Dir: path}
		if _, err := c.Up(t.Context(), Options{}); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("up in %s: %v", path, err)
		}
		if err := c.Purge(t.Context(), syscall.SIGTERM); !errors.Is(err, backend.ErrNotFound) {
			t.Errorf("purge of %s: %v", path, err)
		}
	}
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
		t.Errorf("the directory was touched: %v, %v", entries, err)
	}
}

func TestClusterChangesOneAtATime(t *testing.T) {
	c := makeCluster(t, sampleFile())
	const changes = 8
	var all sync.WaitGroup
	for range changes {
		all.Go(func() {
			err := c.change(t.Context(), func(s *starter) error {
				s.file.Copysets++
				return s.save(s.file)
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if f, err := c.read(); err != nil || f.Copysets != sampleFile().Copysets+changes {
		t.Errorf("%+v, %v: want one more copyset for each of %d changes", f, err, changes)
	}
}

func TestPurgeLeavesWhatIsNotTheClusters(t *testing.T) {
	for _, foreign := range []bool{false, true} {
		c := makeCluster(t, sampleFile())
		for _, m := range sampleFile().Members {
			if err := os.MkdirAll(c.Path(m.ID, "chunks"), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		if foreign {
			if err := os.WriteFile(c.Path("notes.txt"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := c.Purge(t.Context(), syscall.SIGTERM); err != nil {
			t.Fatal(err)
		}
		entries, err := os.ReadDir(c.Dir)
		if foreign && (err != nil || len(entries) != 1) || !foreign && !errors.Is(err, os.ErrNotExist) {
			t.Errorf("foreign file %t: left %v, %v", foreign, entries, err)
		}
	}
}

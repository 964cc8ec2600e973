package places

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

// Two chunks each have a place in file 1, which is lost or cut short. Whatever happens to the first chunk and to new
// payloads, the next start must still find that the second chunk lacks its place.
func TestLostPlacesStayMissing(t *testing.T) {
	changes := map[string]func(*Pool, *File) error{
		"a write": func(_ *Pool, f *File) error {
			_, _ = f.CheckPlaces() // as the store does before it changes a chunk
			_, err := f.WriteAt(bytes.Repeat([]byte{1}, blockSize), f.lay.DataOff)
			return err
		},
		"a trim": func(_ *Pool, f *File) error {
			_, _ = f.CheckPlaces()
			return f.Zero(f.lay.DataOff, sectorBytes)
		},
		"a payload before maps are read":   func(p *Pool, _ *File) error { return writePayload(p) },
		"a payload when all maps are read": func(p *Pool, _ *File) error { p.Counted(t.Context()); return writePayload(p) },
	}
	for name, change := range changes {
		for _, cut := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", cut ", cut), func(t *testing.T) {
				must := func(err error) {
					t.Helper()
					if err != nil {
						t.Fatal(err)
					}
				}
				fsys := crashfs.New(crashfs.Options{})
				must(fsys.MkdirAll("/places"))
				if cut {
					_, err := fsys.Create("/places/" + fileName(1))
					must(err)
				}
				home, err := fsys.Create("/chunk")
				must(err)
				pool := New(fsys, "/places", Options{})
				must(pool.Start())
				must(change(pool, chunkAt(pool, home, maxRun+2)))
				pool.Close()

				pool = New(fsys, "/places", Options{})
				defer pool.Close()
				if _, err := chunkAt(pool, home, maxRun+1).CheckPlaces(); !errors.Is(err, backend.ErrChecksum) {
					t.Errorf("the next start finds: %v", err)
				}
			})
		}
	}
}

// chunkAt returns a chunk of one place, as a start loads it.
func chunkAt(pool *Pool, home disk.File, place Place) *File {
	f := pool.Wrap(home, Layout{DataOff: Size, Size: Size})
	f.SetMap(Map{place}, nil)
	pool.HoldMap(Map{place})
	return f
}

func writePayload(p *Pool) error {
	if l := p.Take([]Part{{Count: 4}}); l != nil {
		return p.Write(l, make([]byte, l.Bytes()))
	}
	return nil
}

//go:build !quick

package e2e

import (
	"bytes"
	"context"
	"math/rand/v2"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/nbd/client"
)

const sectorsSize = 4 << 20

// plainWrite is a write of one byte value.
type plainWrite struct {
	off, length int
	value       byte
}

func (f plainWrite) applyTo(image []byte) {
	copy(image[f.off:], bytes.Repeat([]byte{f.value}, f.length))
}

// fillUntilBroken writes at any offsets until the connection breaks. It applies the writes that were answered to the
// image, and returns the one that was not.
func fillUntilBroken(conn *client.Conn, image []byte, rnd *rand.Rand) plainWrite {
	for {
		f := plainWrite{length: 1 + rnd.IntN(3<<20), value: byte(rnd.Uint32())}
		f.off = rnd.IntN(sectorsSize - f.length)
		if conn.Write(context.Background(), bytes.Repeat([]byte{f.value}, f.length), uint64(f.off), 0) != nil {
			return f
		}
		f.applyTo(image)
	}
}

// wantOldOrNew checks each sector of the volume, and returns the content.
func wantOldOrNew(t *testing.T, g *gateway, old []byte, interrupted plainWrite) []byte {
	t.Helper()
	got, fresh, conn := make([]byte, sectorsSize), bytes.Clone(old), g.open("v")
	defer conn.Close()
	interrupted.applyTo(fresh)
	must(t, nbdDevice{conn}.Read(t.Context(), got, 0))
	for off := 0; off < len(got); off += 512 {
		if s := got[off:][:512]; !bytes.Equal(s, old[off:][:512]) && !bytes.Equal(s, fresh[off:][:512]) {
			t.Fatalf("the sector at %d is neither old nor new after the interrupted write %+v", off, interrupted)
		}
	}
	return got
}

func TestInterruptedWriteTearsNoSector(t *testing.T) {
	t.Parallel()
	for name, starter := range map[string]func(*testing.T) func() *gateway{
		"one machine": func(t *testing.T) func() *gateway {
			dir := t.TempDir()
			return func() *gateway {
				return serve(t, nil, "--data-dir", dir, "--nbd-listen", "unix:"+socketDir(t)+"/nbd.sock")
			}
		},
		"cluster": func(t *testing.T) func() *gateway {
			c := clusterUp(t)
			return func() *gateway { return c.serve("--owner", "gateway") }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			start, rnd, image := starter(t), rand.New(rand.NewPCG(1, 2)), make([]byte, sectorsSize)
			g := start()
			g.must("volume", "create", "v", "--size", itoa(sectorsSize))
			for range 8 {
				conn, interrupted := g.open("v"), make(chan plainWrite)
				must(t, conn.Write(t.Context(), image, 0, 0))
				pause := time.Duration(10+rnd.IntN(40)) * time.Millisecond
				go func() { interrupted <- fillUntilBroken(conn, image, rnd) }()
				time.Sleep(pause) // the moment of the kill is the random part of the test
				g.signal(syscall.SIGKILL)
				last := <-interrupted
				g.wait()
				g = start()
				image = wantOldOrNew(t, g, image, last)
			}
		})
	}
}

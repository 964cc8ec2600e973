package chunkserver

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/places"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const placedFile = "/data/chunks/64/0000000000000064"

func (p *placing) free(kind backend.OpKind, off, length int64) {
	clear(p.want[off:][:length])
	p.router.do(p.router.op(kind, 1, placedChunk, off, length))
}

// chunkVersion returns the format version in the header of the chunk's file.
func (p *placing) chunkVersion(server int) byte {
	var head [16]byte
	f, err := p.disks[server].Open(placedFile)
	if err == nil {
		_, err = f.ReadAt(head[:], 0)
	}
	if err != nil {
		p.t.Fatal(err)
	}
	return head[8]
}

func TestPartialTrimsNeedNoSpace(t *testing.T) {
	tier.SkipQuick(t)
	const dataOff = 64 << 10
	for _, c := range []struct {
		kind               backend.OpKind
		off, length, freed int64
	}{
		{backend.OpTrim, 0, 4096, 4096},
		{backend.OpZero, 8192, 20 << 10, 20 << 10},
		{backend.OpTrim, 3584, 9216, 8192},
		{backend.OpZero, 512, 512, 0},
	} {
		for _, wait := range []time.Duration{0, time.Minute} { // at first, the log names the places
			for _, punches := range []bool{true, false} {
				t.Run(fmt.Sprint(c, wait, punches), virtual.Test(func(t *testing.T) {
					if wait > 0 && c.off != 3584 {
						tier.SkipQuick(t)
					}
					p := startPlacing(t, version.Current)
					p.write(0, 1<<20)
					time.Sleep(time.Second + wait)
					var refused atomic.Int64
					full := func(call crashfs.Call) error {
						if call.Op == crashfs.OpWrite && call.Path == placedFile && call.Off >= dataOff {
							refused.Add(1)
							return syscall.ENOSPC
						}
						if call.Op == crashfs.OpPunch && !punches && strings.HasPrefix(call.Path, "/data/chunks/") {
							return syscall.ENOSPC
						}
						return nil
					}
					for _, disk := range p.disks {
						disk.OnCall(full)
					}
					for off := int64(0); off < 1<<20; off += 64 << 10 {
						p.free(c.kind, off+c.off, c.length)
					}
					// The trims are no longer replayed, but the log still has the write among its trailing entries.
					p.snapshotAll()
					for i := range p.servers {
						p.kill(i)
						p.start(i)
						p.disks[i].OnCall(full)
					}
					p.wantOnAll()
					time.Sleep(time.Minute)
					p.wantOnAll()
					for i := range p.servers {
						n, err := p.disks[i].Allocated(firstPlaces)
						if want := 1<<20 - 16*c.freed; punches && n != want || err != nil {
							t.Errorf("server %d has %d bytes in places, want %d; %v", i+1, n, want, err)
						}
						if v := p.chunkVersion(i); v != 2 {
							t.Errorf("server %d has left the file in format %d, which release 3 refuses", i+1, v)
						}
					}
					if refused.Load() > 0 {
						t.Errorf("the trims have made %d writes of data", refused.Load())
					}
				}))
			}
		}
	}
}

func TestTrimFreesPlacesWhileLargeWritesArrive(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 1<<20)
		time.Sleep(15 * time.Second)
		p.write(0, 64<<10)
		p.free(backend.OpTrim, 512<<10, 512<<10)
		for range 12 {
			op := p.router.op(backend.OpWrite, 1, placedChunk+1, 0, 64<<10)
			op.Data = make([]byte, op.Len)
			p.router.do(op)
			time.Sleep(time.Second)
		}
		const mapOff = 12 << 10
		stored := make([]byte, places.MapBytes(1<<20))
		f, err := p.disks[0].Crash(1).Open(placedFile)
		if err == nil {
			_, err = f.ReadAt(stored, mapOff)
		}
		if m, bad := places.DecodeMap(stored, placedChunk, 1<<20); err != nil || m.Count() != 8 {
			t.Errorf("the map on the disk holds %d places, want 8; %v, %v", m.Count(), err, bad)
		}
	})
}

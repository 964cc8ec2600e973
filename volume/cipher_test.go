package volume

import (
	"bytes"
	"math/rand/v2"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/memory"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
	"github.com/opencurve/curve-nbd/storage/storekey"
	"github.com/opencurve/curve-nbd/testkit"
)

// encryptedSize ends within a sector.
const encryptedSize = 900_001

// openEncrypted opens a new encrypted volume in memory.
func openEncrypted(t *testing.T, g backend.Geometry, inline bool) *fixture {
	m, err := mds.New(store.NewMemory(), mds.Options{Secrets: mds.SecretOptions{Keys: storekey.Load(filepath.Join(t.TempDir(), "key"))}})
	must(t, err)
	_, err = testkit.ExportKeys(ctx, m, false)
	must(t, err)
	_, err = m.CreateVolume(ctx, backend.VolumeSpec{Name: "v", Size: encryptedSize, Geometry: g, Encrypt: true})
	must(t, err)
	f := &fixture{chunks: &slowChunks{Chunks: memory.New(), inline: inline}}
	f.Volume, err = Open(ctx, m, f.chunks, "v", Options{Owner: "test"})
	must(t, err)
	t.Cleanup(func() {
		f.chunks.release(true)
		must(t, f.Close(ctx))
		must(t, m.Close())
	})
	return f
}

// Each client has a range of its own, and neighbours share a sector.
func TestEncryptedVolumeAgreesWithAModelOfEveryByte(t *testing.T) {
	const clients, share = 9, encryptedSize / 9
	small := backend.Geometry{ChunkSize: 64 << 10, SegmentSize: 256 << 10}
	striped := small
	striped.StripeUnit, striped.StripeCount = 8<<10, 2
	for i, g := range []backend.Geometry{{}, small, striped, small} {
		f, want := openEncrypted(t, g, i%2 == 0), make([]byte, encryptedSize)
		var running sync.WaitGroup
		for client := range int64(clients) {
			running.Go(func() {
				r := rand.New(rand.NewPCG(uint64(i), uint64(client)))
				for range 150 {
					n := 1 + r.Int64N([]int64{20, 2000, share}[r.IntN(3)])
					off := client*share + []int64{0, share - n, r.Int64N(share - n + 1)}[r.IntN(3)]
					if whole := (off + sectorSize) &^ (sectorSize - 1); r.IntN(3) == 0 && n > 2*sectorSize {
						off, n = whole, (n-sectorSize)&^(sectorSize-1)
					}
					op := []backend.OpKind{backend.OpRead, backend.OpWrite, backend.OpWrite, backend.OpTrim, backend.OpZero}[r.IntN(5)]
					model, data := want[off:off+n], bytes.Repeat([]byte{byte(1 + r.IntN(255))}, int(n))
					switch op {
					case backend.OpWrite:
						copy(model, data)
					case backend.OpTrim, backend.OpZero:
						clear(model)
						data = nil
					}
					if _, err := f.do(op, off, n, data); err != nil || data != nil && !bytes.Equal(data, model) {
						t.Errorf("geometry %d: after a %v of %d bytes at %d, the buffer differs from the model, or the error is %v", i, op, n, off, err)
						return
					}
				}
			})
		}
		running.Wait()
		if !bytes.Equal(f.read(t, 0, encryptedSize), want) {
			t.Errorf("geometry %d: the volume differs from the model", i)
		}
	}
}

func TestPartialTrimOfASectorUndoesNoOtherWrite(t *testing.T) {
	for _, inline := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := openEncrypted(t, backend.Geometry{}, false)
			_, err := f.do(backend.OpWrite, 0, sectorSize, bytes.Repeat([]byte{1}, sectorSize))
			must(t, err)
			f.chunks.hold()
			_, trimmed := f.start(backend.OpTrim, 0, 10, 5, nil)
			synctest.Wait()
			f.chunks.release(false) // the trim reads the sector, and its write is held
			synctest.Wait()
			f.chunks.mu.Lock()
			f.chunks.holding, f.chunks.inline = false, inline
			f.chunks.mu.Unlock()
			want := bytes.Repeat([]byte{2}, sectorSize)
			var writing sync.WaitGroup
			writing.Go(func() { _, err = f.do(backend.OpWrite, 0, sectorSize, want) })
			synctest.Wait()
			f.chunks.release(true)
			<-trimmed.done
			writing.Wait()
			if got := f.read(t, 0, sectorSize); err != nil || !bytes.Equal(got, want) {
				t.Errorf("the sector begins with %v, and the write's error is %v", got[:16], err)
			}
		})
	}
}

func TestEncryptedVolumeKeepsItsHolesAndCountsMemoryTwice(t *testing.T) {
	f := openEncrypted(t, backend.Geometry{}, true)
	if r, err := f.do(backend.OpRead, 0, 4096, make([]byte, 4096)); err != nil || !r.Hole {
		t.Errorf("a read of nothing is no hole, or fails: %v", err)
	}
	if !f.Limits().TryAcquire(DefaultMaxBytes/2) || f.Limits().TryAcquire(1) {
		t.Error("requests do not get exactly half of the limit")
	}
}

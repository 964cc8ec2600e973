package volume

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
)

// barredReplicas note the operations that reach them, and say what becomes of each.
type barredReplicas struct {
	promptReplicas
	mu     sync.Mutex // guards all below
	ops    []backend.Op
	answer func(*backend.Op) error
}

func (b *barredReplicas) Submit(op *backend.Op) {
	b.mu.Lock()
	b.ops = append(b.ops, *op)
	op.Err = b.answer(op)
	b.mu.Unlock()
	op.Done.OpDone(op)
}

func (b *barredReplicas) will(answer func(*backend.Op) error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.answer = answer
}

// sent returns the copysets that operations of a kind were sent to, in order, since the
// last call.
func (b *barredReplicas) sent(kind backend.OpKind) (ids []backend.CopysetID) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, op := range b.ops {
		if op.Kind == kind {
			ids = append(ids, op.Chunk.Copyset)
		}
	}
	b.ops = nil
	slices.Sort(ids)
	return ids
}

func serve(*backend.Op) error  { return nil }
func refuse(*backend.Op) error { return backend.ErrStaleEpoch }

// noLeader is the answer while copysets have none.
func noLeader(ids ...backend.CopysetID) func(*backend.Op) error {
	return func(op *backend.Op) error {
		if slices.Contains(ids, op.Chunk.Copyset) {
			return backend.ErrNotLeader
		}
		return nil
	}
}

// submit starts a request of one block, in the volume's first or second segment.
func submit(v *Volume, op backend.OpKind, segment int64) *Request {
	r := &Request{Op: op, Off: segment * scriptGeometry.SegmentSize, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1)}
	v.Submit(r)
	synctest.Wait()
	return r
}

func isDone(r *Request) bool {
	select {
	case s := <-r.Done.(signal):
		r.Done.(signal) <- s // for who looks next
		return true
	default:
		return false
	}
}

const holed = 2 << 30 // a volume with a segment and a hole

func TestTakenVolumeWaitsUntilEarlierOpensAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replicas := &barredReplicas{answer: noLeader(2)}
		v := openWith(t, &scriptedMeta{taken: true, size: holed}, replicas, Options{})
		data, hole := submit(v, backend.OpRead, 0), submit(v, backend.OpRead, 1)
		time.Sleep(time.Minute)
		if isDone(data) || isDone(hole) || v.Try(&Request{Op: backend.OpRead, Off: data.Off, Len: 4096, Data: data.Data}) {
			t.Fatal("served while an earlier open could write to copyset 2")
		}
		short, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if err := v.AwaitClaim(short); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("await the claim: %v", err)
		}
		if ids := replicas.sent(backend.OpFlush); ids[0] != 1 || slices.Index(ids, 2) != 1 {
			t.Errorf("flushes to copysets %v, want one to 1, and some to 2", ids)
		}
		replicas.will(serve)
		v.router.LeaderIs(2, 3, 2)
		began := time.Now()
		if err := v.AwaitClaim(ctx); err != nil || time.Since(began) < claimWait {
			t.Errorf("claimed after %v, %v: an earlier open's proof may last for %v", time.Since(began), err, claimWait)
		}
		<-data.Done.(signal)
		<-hole.Done.(signal)
		if data.Err != nil || hole.Err != nil {
			t.Errorf("reads: %v, %v", data.Err, hole.Err)
		}
	})
}

func TestTakenVolumeThatIsLostAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meta := &scriptedMeta{taken: true, lost: true}
		v := openWith(t, meta, &barredReplicas{answer: refuse}, Options{})
		r := submit(v, backend.OpWrite, 0)
		<-r.Done.(signal)
		if !errors.Is(r.Err, backend.ErrStaleEpoch) || !errors.Is(v.AwaitClaim(ctx), backend.ErrStaleEpoch) || v.Lost() == nil {
			t.Errorf("write: %v, lost: %v", r.Err, v.Lost())
		}
	})
}

// The next open must still claim the volume.
func TestVolumeIsNotClosedBeforeEarlierOpensAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meta := &scriptedMeta{taken: true}
		v := openWith(t, meta, &barredReplicas{answer: noLeader(1, 2)}, Options{})
		began := time.Now()
		if err := v.Close(ctx); err != nil || time.Since(began) > time.Second || meta.closed {
			t.Errorf("close: %v after %v, at the MDS: %t", err, time.Since(began), meta.closed)
		}
	})
}

func TestHolesNeedAProofThatTheVolumeIsOurs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replicas := &barredReplicas{answer: serve}
		v := openWith(t, &scriptedMeta{size: holed, down: true}, replicas, Options{})
		for range 3 {
			if r := submit(v, backend.OpRead, 1); !isDone(r) || r.Err != nil || !r.Hole {
				t.Fatalf("read of a hole: done %t, %v", isDone(r), r.Err)
			}
		}
		if ids := replicas.sent(backend.OpRead); len(ids) != 3 {
			t.Errorf("asked copysets %v, want one for each read, although no time has passed", ids)
		}
		hole := Request{Op: backend.OpRead, Off: 1 << 30, Len: 4096, Data: make([]byte, 4096)}
		if v.Try(&hole) {
			t.Error("Try serves a hole without a proof")
		}
		hole.SoleWriter = true
		if !v.Try(&hole) || !hole.Hole {
			t.Error("the sole writer needs a proof")
		}
		replicas.will(refuse) // somebody has taken the volume, and may have written there
		if r := submit(v, backend.OpRead, 1); !errors.Is(r.Err, backend.ErrStaleEpoch) {
			t.Errorf("read of what was a hole: %v", r.Err)
		}
		if err := v.Close(ctx); !errors.Is(err, backend.ErrStaleEpoch) {
			t.Errorf("close: %v", err)
		}
	})
}

func TestWhoCanProveThatTheVolumeIsOurs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for name, c := range map[string]struct {
			answer func(*backend.Op) error
			meta   *scriptedMeta
			want   error
		}{
			"a copyset":                        {serve, &scriptedMeta{down: true}, nil},
			"the other copyset":                {noLeader(1), &scriptedMeta{down: true}, nil},
			"the MDS":                          {noLeader(1, 2), &scriptedMeta{}, nil},
			"the MDS, of an empty volume":      {noLeader(1, 2), &scriptedMeta{empty: true}, nil},
			"a copyset, it is not":             {refuse, &scriptedMeta{down: true, lost: true}, backend.ErrStaleEpoch},
			"the MDS, it is not":               {noLeader(1, 2), &scriptedMeta{lost: true}, backend.ErrStaleEpoch},
			"nobody":                           {noLeader(1, 2), &scriptedMeta{down: true}, context.DeadlineExceeded},
			"nobody, where there are no nodes": {serve, &scriptedMeta{down: true, empty: true}, context.DeadlineExceeded},
		} {
			replicas := &barredReplicas{answer: c.answer}
			v := openWith(t, c.meta, replicas, Options{})
			short, cancel := context.WithTimeout(ctx, time.Second)
			if err := v.ProveOwner(short); !errors.Is(err, c.want) {
				t.Errorf("%s: %v, want %v", name, err, c.want)
			}
			cancel()
			if err := v.Close(ctx); err != nil && c.want == nil {
				t.Errorf("%s: close: %v", name, err)
			}
		}
	})
}

func TestNewSegmentsWaitForTheMDS(t *testing.T) {
	for name, c := range map[string]struct {
		deadline time.Duration
		after    time.Duration // the write ends
		happens  func(*scriptedMeta, *barredReplicas, context.CancelFunc)
		want     error
	}{
		"until it is back":         {0, 10 * time.Minute, func(m *scriptedMeta, _ *barredReplicas, _ context.CancelFunc) { m.is(func() { m.down = false }) }, nil},
		"until the deadline":       {30 * time.Second, 30 * time.Second, nil, backend.ErrIO},
		"until its client is gone": {0, time.Minute, func(_ *scriptedMeta, _ *barredReplicas, leave context.CancelFunc) { leave() }, backend.ErrIO},
		"until the volume is lost": {0, time.Minute, func(_ *scriptedMeta, r *barredReplicas, _ context.CancelFunc) { r.will(refuse) }, backend.ErrStaleEpoch},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				meta, replicas := &scriptedMeta{size: holed}, &barredReplicas{answer: serve}
				v := openWith(t, meta, replicas, Options{Deadline: c.deadline})
				meta.is(func() { meta.down = true })
				wanted, leave := context.WithCancel(ctx)
				defer leave()
				r := &Request{Op: backend.OpWrite, Off: 1 << 30, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1), Wanted: wanted}
				v.Submit(r)
				if old := submit(v, backend.OpWrite, 0); !isDone(old) || old.Err != nil {
					t.Errorf("write to a segment that is there: done %t, %v", isDone(old), old.Err)
				}
				time.Sleep(c.after - time.Second)
				if isDone(r) {
					t.Fatalf("the write has ended: %v", r.Err)
				}
				if c.happens != nil {
					c.happens(meta, replicas, leave)
				}
				time.Sleep(3 * time.Second)
				if !isDone(r) || !errors.Is(r.Err, c.want) {
					t.Errorf("write: done %t, %v, want %v", isDone(r), r.Err, c.want)
				}
				meta.lost = errors.Is(c.want, backend.ErrStaleEpoch)
			})
		})
	}
}

func TestUpdatesOfAVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		meta := &scriptedMeta{}
		v := openWith(t, meta, &promptReplicas{}, Options{})
		v.ApplyUpdate(backend.VolumeUpdate{Volume: backend.VolumeInfo{Size: holed, QoS: backend.QoS{IOPS: 1, IOPSBurst: 1}}, Mark: 7})
		if s := v.State(); v.Size() != holed || s.Mark != 7 || s.Epoch != v.Epoch() || s.Volume != v.ID() {
			t.Errorf("size %d, state %+v", v.Size(), s)
		}
		submit(v, backend.OpRead, 0)
		slow := submit(v, backend.OpRead, 0)
		if isDone(slow) {
			t.Error("the second request of a second was not held back")
		}
		v.ApplyUpdate(backend.VolumeUpdate{Volume: backend.VolumeInfo{Size: holed}, Mark: 8})
		synctest.Wait()
		if !isDone(slow) {
			t.Error("without a limit it is still held back")
		}
		v.ApplyUpdate(backend.VolumeUpdate{Lost: true, Mark: 9})
		if r := submit(v, backend.OpRead, 0); !errors.Is(r.Err, backend.ErrStaleEpoch) {
			t.Errorf("read of a lost volume: %v", r.Err)
		}
		meta.lost = true
	})
}

// lastRead returns the last read of data that has reached the replicas, and counts the proofs since the last call.
func (b *barredReplicas) lastRead() (read backend.Op, proofs int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, op := range b.ops {
		if op.Kind == backend.OpRead && op.Len > 0 {
			read = op
		} else if op.Kind == backend.OpRead {
			proofs++
		}
	}
	b.ops = nil
	return read, proofs
}

func TestSoleWriterTrustsOnlyTheLeaderThatHasItsWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replicas := &barredReplicas{answer: serve}
		v := openWith(t, &scriptedMeta{size: holed}, replicas, Options{})
		wantTrusted := func(when string, want bool) {
			t.Helper()
			r := &Request{Op: backend.OpRead, Len: 4096, Data: make([]byte, 4096), Done: make(signal, 1), SoleWriter: true}
			v.Submit(r)
			<-r.Done.(signal)
			read, proofs := replicas.lastRead()
			if read.Flags.Has(backend.FlagTrusted) != want || proofs > 0 || r.Err != nil {
				t.Errorf("%s: flags %#x, %d proofs, error %v", when, read.Flags, proofs, r.Err)
			}
		}
		lead := func(server backend.ServerID, term uint64) {
			v.router.LeaderIs(1, server, term)
			synctest.Wait()
		}
		lead(1, 1)
		wantTrusted("after the open", false)
		wantTrusted("after a confirmed read", true)
		lead(2, 2)
		<-submit(v, backend.OpWrite, 0).Done.(signal)
		wantTrusted("after a write to the new leader", true)
		lead(1, 3)
		wantTrusted("back at the first leader", false)
		v.segments.addSegment(v.segments.get(0))
		wantTrusted("after a move", false)
	})
}

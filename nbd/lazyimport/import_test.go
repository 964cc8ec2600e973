package lazyimport

import (
	"bytes"
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/task"
	"github.com/opencurve/curve-nbd/nbd/client"
)

func TestVolumeEqualsItsModelThroughRestarts(t *testing.T) {
	for name, prepare := range map[string]func(*rig){
		"as large as the source": func(*rig) {},
		"larger":                 func(r *rig) { r.spec.Size, r.model = diskSize+mib, append(r.model, make([]byte, mib)...) },
		"no block status":        func(r *rig) { r.server.noStatus = true },
		"narrow limits":          func(r *rig) { r.server.about.Blocks = client.BlockSizes{Min: 16 << 10, Max: 20 << 10} },
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(r *rig) {
				prepare(r)
				r.is(r.start(false), nil)
				rng := rand.New(rand.NewPCG(1, 2))
				pick := func() (off, length int64) {
					off = min(rng.Int64N(13)*pieceSize+rng.Int64N(48<<10), diskSize-100)
					return off, 1 + rng.Int64N(min(16<<10, int64(len(r.model))-off))
				}
				for step := range 60 {
					off, length := pick()
					r.is(<-r.change([]backend.OpKind{backend.OpWrite, backend.OpZero}[step%2], off, length), nil)
					r.is(<-r.read(pick()), nil)
					time.Sleep(time.Second / 4)
					if step == 10 {
						r.server.restart(func() {})
					} else if step == 45 {
						r.restart()
					}
				}
				r.finish()
			})
		})
	}
}

func TestOnlyWhatIsNotCopiedWaitsForTheSource(t *testing.T) {
	for trouble, fault := range map[string]func(*server){
		"connection refused": func(s *server) { s.away = true },
		"does not answer":    func(s *server) { s.hung = true },
		"EIO":                func(s *server) { s.badTo = diskSize },
	} {
		t.Run(trouble, func(t *testing.T) {
			withRig(t, func(r *rig) {
				s := r.server
				r.startAndCopyHalf()
				r.atOnce(r.read(late+3*blockSize, 10))
				s.set(func() { fault(s) })
				r.restart()
				r.wantTrouble(trouble)

				read, partial := r.read(late+4*blockSize, 100), r.change(backend.OpWrite, late+5*blockSize, 512)
				r.atOnce(r.change(backend.OpWrite, earlyZeros+1, 100))
				r.atOnce(r.read(0, 2*mib))
				for i, op := range []backend.OpKind{backend.OpWrite, backend.OpTrim, backend.OpZero} {
					r.atOnce(r.change(op, late+int64(i)*blockSize, blockSize))
				}
				r.atOnce(r.read(late, 4*blockSize))
				r.atOnce(r.submit(backend.OpFlush, 0, 0, nil))
				if found, err := r.open().Extents(r.t.Context(), 5*mib, blockSize, 1, nil); err != nil || found[0].Hole {
					r.t.Errorf("block status is %v, %v", found, err)
				}
				r.wantTrouble(trouble)
				if len(read)+len(partial) > 0 {
					r.t.Fatal("a request has not waited")
				}
				s.set(func() { s.away, s.hung, s.badTo = false, false, 0 })
				r.is(<-read, nil)
				r.is(<-partial, nil)
				r.finish()
			})
		})
	}
}

func TestChangedSourceIsRefusedUntilItIsBack(t *testing.T) {
	for trouble, change := range map[string]func(*server){
		"bytes, and had": func(s *server) { s.data = s.data[:6*mib] },
		"identity":       func(s *server) { s.about.Identity = "store/2" },
		"description":    func(s *server) { s.about.Description = "other" },
		"first block":    func(s *server) { s.data[1080]++ },
		"sampled":        func(s *server) { s.data[mib]++ },
	} {
		t.Run(trouble, func(t *testing.T) {
			withRig(t, func(r *rig) {
				s := r.server
				if trouble == "identity" {
					s.about.Identity = "store/1"
				}
				about := s.about
				r.startAndCopyHalf()
				s.restart(func() { change(s); s.data[late]++ })
				read := r.read(late, blockSize)
				r.wantTrouble(trouble)
				r.is(r.start(false), backend.ErrExists)
				s.restart(func() { s.about, s.data = about, r.model })
				r.is(<-read, nil)
				r.finish()
			})
		})
	}
}

func TestWriteUnderTheConnectionStopsTheImportUntilItIsAccepted(t *testing.T) {
	withRig(t, func(r *rig) {
		s := r.server
		r.startAndCopyHalf()
		s.set(func() { s.data[mib]++ })
		r.wantTrouble("--accept-changed")
		s.restart(func() { s.data = s.data[:6*mib] })
		r.is(r.start(true), backend.ErrInvalid)
		s.restart(func() { s.data = append(s.data[:diskSize], bytes.Repeat([]byte{1}, 512)...) })
		r.is(r.start(true), nil)
		r.finish()
	})
}

func TestRepeatedCommandCopiesOnlyTheRest(t *testing.T) {
	withRig(t, func(r *rig) {
		r.server.about.Identity = "store/1" // It is not sampled then.
		r.startAndCopyHalf()
		r.is(r.start(false), nil)
		r.cancel()
		synctest.Wait()
		r.atOnce(r.read(late, 1)) // The open volume now holds the server's only connection.
		r.server.set(func() { r.server.sent = 0 })
		r.uri = "nbd://127.0.0.1/moved"
		r.is(r.start(false), nil)
		r.finish()
		if r.server.sent > 5*36<<10 {
			r.t.Errorf("the source has sent %d bytes for four pieces", r.server.sent)
		}
		r.is(r.start(false), backend.ErrExists)
	})
}

func TestBadBlockCostsOnlyItself(t *testing.T) {
	withRig(t, func(r *rig) {
		s := r.server
		s.badFrom, s.badTo = early, early+1
		r.is(r.start(false), nil)
		if t := r.wait(time.Minute); t.State != task.Failed || !strings.Contains(t.Error, "4096 bytes, the first at offset 8192") {
			r.t.Fatalf("the task is %+v", t)
		}
		r.is(<-r.read(early, 1), backend.ErrIO)
		s.restart(func() { s.away = true })
		r.atOnce(r.read(early+blockSize, blockSize))
		r.atOnce(r.read(late, blockSize))
		s.restart(func() { s.away, s.badTo = false, 0 })
		r.is(r.start(false), nil)
		r.finish()
	})
}

func TestBadBlockThatAClientHasOverwrittenIsNotNeeded(t *testing.T) {
	withRig(t, func(r *rig) {
		r.server.badFrom, r.server.badTo = late, late+1
		r.startAndCopyHalf()
		r.atOnce(r.change(backend.OpWrite, late, blockSize))
		r.finish()
	})
}

// nbdkit 1.32 can abort if a client hangs up while its reads are being answered.
func TestTaskThatEndsEarlySaysGoodbyeToItsSource(t *testing.T) {
	withRig(t, func(r *rig) {
		r.startAndCopyHalf()
		r.cancel()
		synctest.Wait()
		if len(r.server.slot) > 0 || r.server.cutOff > 0 {
			r.t.Errorf("%d connections are left, and %d were cut off", len(r.server.slot), r.server.cutOff)
		}
	})
}

func TestImportFollowsItsVolume(t *testing.T) {
	withRig(t, func(r *rig) {
		ctx, g := r.t.Context(), r.gateway
		r.startAndCopyHalf()
		_, err := g.CloneVolume(ctx, "v", "clone")
		r.is(err, backend.ErrBusy)
		r.ok(g.RemoveVolume(ctx, "v", false))
		if t := r.wait(time.Minute); t.State != task.Failed {
			r.t.Fatalf("the task is %+v", t)
		}
		r.ok(g.RecoverVolume(ctx, "v", ""))
		r.is(r.start(false), nil)
		synctest.Wait()
		r.ok(g.RenameVolume(ctx, "v", "w"))
		r.ok(g.ResizeVolume(ctx, "w", diskSize+mib))
		r.spec.Name, r.model = "w", append(r.model, make([]byte, mib)...)
		r.atOnce(r.read(diskSize-10, blockSize))
		r.finish()
		r.ok(g.CloneVolume(ctx, "w", "clone"))
	})
}

func TestGatewayThatCannotKnowTheSourceServesNoZeros(t *testing.T) {
	for name, confuse := range map[string]func(*rig){
		"older release":   func(r *rig) { r.older = true },
		"another machine": func(r *rig) { r.host = "second" },
		"lost record": func(r *rig) {
			found, err := r.store.Meta().Records(r.t.Context(), "backup/source/")
			r.ok(nil, err)
			r.ok(r.store.Meta().PutRecord(r.t.Context(), found[0].Key, nil, found[0].Version))
			r.is(r.start(false), errNoOrigin)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRig(t, func(r *rig) {
				r.host = "first"
				r.restart()
				r.startAndCopyHalf()
				r.cancel()
				confuse(r)
				r.restart()
				r.is(<-r.read(late, blockSize), backend.ErrIO) // It has waited until the gateway's deadline.
				r.older = false
				r.restart()
				r.is(r.start(true), nil)
				r.finish()
			})
		})
	}
}

func TestCallerThatGivesUpLeavesTheConnectionToOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := dialer(newServer(t).dial).connect(t.Context(), "nbd://127.0.0.1")
		defer c.close()
		brief, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, first := c.read(brief, 0, pieceSize)
		time.Sleep(2 * silenceLimit)
		if _, second := c.read(t.Context(), 0, pieceSize); first == nil || second != nil {
			t.Errorf("the reads return %v and %v", first, second)
		}
	})
}

func TestRefusedImportLeavesNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		own, _ := r.store.Meta().ClusterID(r.t.Context())
		s, spec := r.server, r.spec
		for _, spoil := range []func(){
			func() { r.spec.Size = mib },
			func() { r.spec.QoS.IOPS = -1 },
			func() { s.about.Identity = own + "/1" },
			func() { s.data = nil },
		} {
			spoil()
			r.is(r.start(false), backend.ErrInvalid)
			r.spec, s.about.Identity, s.data = spec, "", r.model
		}
		s.hung = true
		r.is(r.start(false), backend.ErrUnreachable)
		_, err := r.gateway.Volume(r.t.Context(), "v")
		r.is(err, backend.ErrNotFound)
	})
}

func TestHolesOfAGatewayAreNotRead(t *testing.T) {
	withRig(t, func(r *rig) {
		r.server.set(func() { r.server.about.Identity = "store/1" })
		r.is(r.start(false), nil)
		r.finish()
		if r.server.sent > diskSize/4 {
			r.t.Errorf("it has read %d of %d bytes", r.server.sent, diskSize)
		}
	})
}

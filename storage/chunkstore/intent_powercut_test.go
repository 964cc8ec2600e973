package chunkstore_test

import (
	"errors"
	"io/fs"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

const (
	ringPath = "/data/intents"
	// inUsePath exists while the intent log is announced.
	inUsePath = "/data/in-use"
)

// intentOptions adds a ring that is so small that it wraps around often.
func intentOptions(opts chunkstore.Options) chunkstore.Options {
	opts.Intents = chunkstore.IntentLog{Path: ringPath, MaxBytes: 64 * block}
	opts.MaxOpenChunks, opts.TableMemory = 10, 8*modelChunkSize/block*4
	return opts.WithManualIntents()
}

// announcingOn keeps the announcement of the intent log, if there is one, on a machine's disk.
func announcingOn(machine *crashfs.FS, opts chunkstore.Options) chunkstore.Options {
	opts.Intents.InUse = opts.Intents.Path != "" && exists(machine, inUsePath)
	opts.Intents.Announce = func(inUse bool) (err error) {
		if inUse {
			_, err = machine.Create(inUsePath)
		} else {
			err = machine.Remove(inUsePath)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return machine.SyncDir("/data")
	}
	return opts
}

func exists(machine *crashfs.FS, path string) bool {
	_, err := machine.Allocated(path)
	return err == nil
}

func (p *powerCuts) withIntents() *powerCuts {
	p.opts = intentOptions(p.opts)
	return p
}

// intentStep does what the intent log is for, or its background work.
func (p *powerCuts) intentStep() error {
	switch n := p.rng.IntN(40); {
	case n == 0:
		p.note("idle")
		p.store.IdleIntents()
		return nil
	case n < 12 && (n < 4 || !exists(p.fs, ringPath)):
		p.note("tend")
		p.store.TendIntents()
		return nil
	}
	volume := p.rng.IntN(2)
	var c *modelChunk
	for range 1 + p.rng.IntN(3) {
		c = p.model.chunks[2*p.rng.IntN(3)+volume]
		if err := p.change(c, backend.OpWrite, 0); err != nil {
			return err
		}
	}
	if err := p.flush(c.volume); err != nil || p.rng.IntN(15) > 0 {
		return err
	}
	return errors.Join(p.trimHalf(c), p.kill(), p.check(c))
}

// trimHalf makes an unflushed change that probably covers logged blocks.
func (p *powerCuts) trimHalf(c *modelChunk) error {
	p.note("trim half of %d", c.ref.ID)
	op := &backend.Op{Kind: backend.OpTrim, Volume: c.volume, Chunk: c.ref, Len: modelChunkSize / 2}
	p.model.submitted(c, op)
	return testkit.Do(p.store, op)
}

func TestIntentLogSurvivesEveryPowerCut(t *testing.T) {
	for name, schedule := range map[string]func(seed uint64) *powerCuts{
		"torn blocks": func(seed uint64) *powerCuts { return newPowerCuts(seed, 512, "") },
		"snapshots":   func(seed uint64) *powerCuts { return newSnapshotCuts(seed, "") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cuts := 0
			for seed := range uint64(tier.Size(1, int(*schedules))) {
				p := schedule(seed).withIntents()
				if err := p.run(max(testkit.Steps(120), 25)); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
				cuts += p.cuts
			}
			t.Logf("%d power cuts in first lives", cuts)
		})
	}
}

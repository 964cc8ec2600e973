package gateway

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// oldCopy is a copy of the metadata.
type oldCopy [][2][]byte

func (h *hosts) backup(t *testing.T) (c oldCopy) {
	t.Helper()
	err := h.db.View(ctx, func(tx store.Txn) error {
		return tx.Scan(nil, nil, func(key, value []byte) (bool, error) {
			c = append(c, [2][]byte{bytes.Clone(key), bytes.Clone(value)})
			return true, nil
		})
	})
	must(t, err)
	return c
}

// restore has the MDS forget what has happened since the copy was made.
func (h *hosts) restore(t *testing.T, c oldCopy) {
	t.Helper()
	now := h.backup(t)
	err := h.db.Update(ctx, func(tx store.Txn) (err error) {
		for _, pair := range now {
			err = errors.Join(err, tx.Delete(pair[0]))
		}
		for _, pair := range c {
			err = errors.Join(err, tx.Put(pair[0], pair[1]))
		}
		if err == nil {
			_, err = store.FenceVolumes(tx, 1, 1)
		}
		return errors.Join(err, store.SkipIDs(tx, 1, 0, 1))
	})
	must(t, err)
}

// readLater reads a block, which may have to wait.
func readLater(h *Handle, off int64) (data []byte, read <-chan error) {
	data = block(0xee)
	done := make(chan error, 1)
	go func() { done <- serve(h, backend.OpRead, off, data) }()
	return data, done
}

// newer is in a segment that is written for the first time after the backup.
const newer = 1 << 30

// TestAfterARestoreReadersGetWhatTheLastOwnerWrote: he has the volume open, and tells the MDS what it
// lacks. Until then, a reader must not take newer segments for holes.
func TestAfterARestoreReadersGetWhatTheLastOwnerWrote(t *testing.T) {
	for name, reopened := range map[string]bool{"opened before the backup": false, "opened since the backup": true} {
		t.Run(name, func(t *testing.T) {
			hosts := newHosts(t)
			owner := openVM(t, hosts.a)
			write(t, owner, 0, 1)
			backup := hosts.backup(t)
			if reopened {
				owner.Release()
				owner = openVM(t, hosts.a)
			}
			defer owner.Release()
			early := openVM(t, hosts.b) // reads before the restore, too
			defer early.Release()
			write(t, owner, 0, 2)
			write(t, owner, newer, 3)
			hosts.restore(t, backup)
			runs, err := early.Extents(ctx, newer, 4096, 1, nil)
			if err != nil || runs[0].Hole {
				t.Errorf("extents %v, %v: want data", runs, err)
			}
			wantBlock(t, early, newer, 3)
			wantBlock(t, early, 0, 2)
			if who := hosts.owner(t); who != "a" {
				t.Errorf("the volume is %q's, want a's: he only reads", who)
			}
			write(t, owner, 0, 4)
			wantBlock(t, early, 0, 4)
		})
	}
}

// TestAfterARestoreReadersGetAVolumeThatNobodyHas: the chunks refuse the epoch that the MDS knows. Once
// it is certain that nobody has the volume, the reader opens it.
func TestAfterARestoreReadersGetAVolumeThatNobodyHas(t *testing.T) {
	for name, off := range map[string]int64{"known": 0, "hole": 2 << 30} {
		t.Run(name, func(t *testing.T) {
			hosts := newHosts(t)
			first := openVM(t, hosts.a)
			write(t, first, 0, 1)
			first.Release()
			backup := hosts.backup(t)
			last := openVM(t, hosts.a)
			write(t, last, 0, 2)
			last.Release()
			hosts.restore(t, backup)

			reader := openVM(t, hosts.b)
			defer reader.Release()
			data, read := readLater(reader, off)
			select {
			case err := <-read:
				t.Fatalf("read %d, %v, while the last owner may still have the volume", data[0], err)
			case <-time.After(2 * standbyRetry):
			}
			hosts.later.Store(int64(leaseTTL))
			if err := <-read; err != nil || off == 0 && data[0] != 2 || off != 0 && data[0] != 0 {
				t.Fatalf("read %d, %v", data[0], err)
			}
			write(t, reader, 0, 3)
			wantBlock(t, reader, 0, 3)
		})
	}
}

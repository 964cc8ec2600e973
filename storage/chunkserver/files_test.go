package chunkserver

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/copyset"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/tier"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

func readAll(disk *crashfs.FS, path string) ([]byte, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, err
	}
	return io.ReadAll(io.NewSectionReader(f, 0, 64<<20))
}

// cutFile leaves so many bytes of a file. A negative size counts from its end.
func cutFile(disk *crashfs.FS, path string, size int) error {
	content, err := readAll(disk, path)
	if err = errors.Join(err, disk.Remove(path)); err != nil {
		return err
	}
	f, err := disk.Create(path)
	if err != nil {
		return err
	}
	if size < 0 {
		size += len(content)
	}
	_, err = f.WriteAt(content[:size], 0)
	return errors.Join(err, f.SyncData())
}

func cutAges(disk *crashfs.FS) error {
	const dir = "/data/copysets/1"
	names, err := disk.ReadDir(dir)
	for _, name := range names {
		if strings.HasPrefix(name, "snapshot-") {
			content, err := readAll(disk, dir+"/"+name)
			return errors.Join(err, cutFile(disk, dir+"/"+name, bytes.Index(content, []byte("CurveAgs"))+18))
		}
	}
	return fmt.Errorf("no raft snapshot among %q: %v", names, err)
}

// startWithFiles has a chunk with its first half in places and the other at home. The log has no entry with that data.
// It stops a follower, whose chunk is dirty after a crash, and returns it.
func startWithFiles(t *testing.T, crash bool) (p *placing, victim int) {
	p = startPlacing(t, version.Current)
	p.write(0, 512<<10)
	for off := int64(512 << 10); off < 1<<20; off += 32 << 10 {
		p.write(off, 32<<10)
	}
	p.leaveLog()
	time.Sleep(time.Second)
	victim = p.follower()
	disk := p.disks[victim]
	if crash {
		disk = disk.Crash(1)
	}
	p.kill(victim)
	p.disks[victim] = disk
	return p, victim
}

func TestReplicaIsNotOKUntilItHasItsFiles(t *testing.T) {
	remove := func(path string) func(*crashfs.FS) error {
		return func(disk *crashfs.FS) error { return disk.Remove(path) }
	}
	cut := func(path string, size int) func(*crashfs.FS) error {
		return func(disk *crashfs.FS) error { return cutFile(disk, path, size) }
	}
	for name, harm := range map[string]func(*crashfs.FS) error{
		"chunk file removed":       remove(placedFile),
		"chunk file empty":         cut(placedFile, 0),
		"chunk file without table": cut(placedFile, 4096),
		"chunk file without map":   cut(placedFile, 12<<10),
		"chunk file without data":  cut(placedFile, 64<<10),
		"chunk file a little cut":  cut(placedFile, -100),
		"places removed":           remove(firstPlaces),
		"places empty":             cut(firstPlaces, 0),
		"places cut":               cut(firstPlaces, 500<<10),
		"chunk file removed, and the list of files cut": func(disk *crashfs.FS) error {
			return errors.Join(disk.Remove(placedFile), cutAges(disk))
		},
	} {
		for _, crash := range tier.Size([]bool{true}, []bool{false, true}) {
			t.Run(fmt.Sprint(name, ", crash ", crash), virtual.Test(func(t *testing.T) {
				p, victim := startWithFiles(t, crash)
				if err := harm(p.disks[victim]); err != nil {
					t.Fatal(err)
				}
				s := p.start(victim)
				for began := time.Now(); s.replicas.get(1).Status().State != backend.ReplicaOK; time.Sleep(time.Millisecond) {
					if time.Since(began) > 10*time.Second {
						t.Fatal("the replica does not become ok")
					}
				}
				// From here on, no peer can help.
				p.kill((victim + 1) % 3)
				p.kill((victim + 2) % 3)
				p.servers = p.servers[victim : victim+1]
				p.wantOnAll()
			}))
		}
	}
}

func TestReplicaThatLacksAFileWaitsForItsPeers(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p, victim := startWithFiles(t, false)
		others := []int{(victim + 1) % 3, (victim + 2) % 3}
		for _, i := range others {
			p.kill(i)
		}
		if err := p.disks[victim].Remove(firstPlaces); err != nil {
			t.Fatal(err)
		}
		r := p.start(victim).replicas.get(1)
		time.Sleep(time.Minute)
		if state := r.Status().State; state != backend.ReplicaCatchingUp {
			t.Errorf("without its file and its peers, the replica is %s", state)
		}
		for _, i := range others {
			p.start(i)
		}
		time.Sleep(30 * time.Second)
		if state := r.Status().State; state != backend.ReplicaOK {
			t.Errorf("with its peers, the replica is %s", state)
		}
		p.wantOnAll()
	})
}

func TestLostPlacesOfADirtyChunkAreNeverExportedAsHoles(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p, victim := startWithFiles(t, true)
		p.kill((victim + 1) % 3)
		p.kill((victim + 2) % 3)
		if err := p.disks[victim].Remove(firstPlaces); err != nil {
			t.Fatal(err)
		}
		r := p.start(victim).replicas.get(1)
		op := p.router.op(backend.OpRead, 1, placedChunk, 0, 0)
		req := copyset.ExportRequest{Chunk: op.Chunk, Volume: op.Volume}
		if _, err := r.Export(t.Context(), req, func(copyset.Block) error { return nil }); !errors.Is(err, backend.ErrChecksum) {
			t.Errorf("export: %v, expected ErrChecksum", err)
		}
	})
}

func TestStartAfterADrainReadsLittleOfTheLog(t *testing.T) {
	tier.SkipQuick(t)
	t.Run("payloads in the log", func(t *testing.T) { startAfterADrain(t, 32<<10) })
	t.Run("payloads in places", func(t *testing.T) { startAfterADrain(t, 256<<10) })
}

func startAfterADrain(t *testing.T, length int64) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		for off := int64(0); off < 12800<<10; off += length {
			p.write(off%(1<<20), length)
		}
		time.Sleep(time.Second) // the writes have waited only for a majority, and entries that are not applied stay in the log
		victim := p.follower()
		if err := p.servers[victim].Drain(t.Context()); err != nil {
			t.Fatal(err)
		}
		var read, ofPlaces atomic.Int64
		p.disks[victim].OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpRead {
				read.Add(int64(c.Len))
			}
			if c.Op == crashfs.OpRead && c.Path == firstPlaces {
				ofPlaces.Add(int64(c.Len))
			}
			return nil
		})
		p.start(victim)
		time.Sleep(10 * time.Second)
		if read.Load() > 6<<20 || ofPlaces.Load() >= 64<<10 { // one segment, the end of the one before, and no place
			t.Errorf("the start has read %d KiB, of which %d KiB were payloads in places, after writes of 12,800 KiB", read.Load()>>10, ofPlaces.Load()>>10)
		}
		p.wantOnAll()
	})
}

func TestReplicaWithAllItsFilesReadsNoData(t *testing.T) {
	for _, crash := range []bool{false, true} {
		t.Run(fmt.Sprint("crash ", crash), virtual.Test(func(t *testing.T) {
			p, victim := startWithFiles(t, crash)
			var read atomic.Int64
			p.disks[victim].OnCall(func(c crashfs.Call) error {
				if c.Op == crashfs.OpRead && (c.Path == placedFile || c.Path == firstPlaces) {
					read.Add(int64(c.Len))
				}
				return nil
			})
			r := p.start(victim).replicas.get(1)
			time.Sleep(time.Minute)
			if state := r.Status().State; state != backend.ReplicaOK || read.Load() > 32<<10 {
				t.Errorf("the replica is %s, and has read %d bytes of a chunk of 1 MiB", state, read.Load())
			}
		}))
	}
}

func TestReplicaWithoutItsDirectoryIsDamaged(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const dir = "/data/copysets/1"
		p, victim := startWithFiles(t, false)
		names, err := p.disks[victim].ReadDir(dir)
		for _, name := range names {
			err = errors.Join(err, p.disks[victim].Remove(dir+"/"+name))
		}
		if err != nil {
			t.Fatal(err)
		}
		p.start(victim)
		p.mds.await(t, "a damaged replica", func(m *fakeMDS) bool {
			replicas := m.reports[backend.ServerID(victim+1)].Replicas
			return len(replicas) == 1 && replicas[0].State == backend.ReplicaDamaged
		})
	})
}

func TestRestartDoesNotForgetChunksWhosePlacesWereLost(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p, victim := startWithFiles(t, false)
		disk := p.disks[victim]
		content, err := readAll(disk, firstPlaces)
		if err = errors.Join(err, disk.Remove(firstPlaces)); err != nil {
			t.Fatal(err)
		}
		var refuseCalls atomic.Bool // raft gets through, but no repair does
		refuseCalls.Store(true)
		for _, s := range p.servers {
			if s != nil {
				address, options := s.Address(), p.options
				p.options = func(i int, o *Options) {
					options(i, o)
					dial := o.Net.Dial
					o.Net.Dial = func(ctx context.Context, to string) (net.Conn, error) {
						if to == address && refuseCalls.Load() {
							return nil, backend.ErrUnreachable
						}
						return dial(ctx, to)
					}
				}
			}
		}
		p.start(victim)
		time.Sleep(10 * time.Second)
		p.kill(victim)
		f, err := disk.Create(firstPlaces) // as a write to another chunk does
		if err == nil {
			_, err = f.WriteAt(make([]byte, len(content)), 0)
		}
		if err != nil {
			t.Fatal(err)
		}
		refuseCalls.Store(false)
		p.start(victim)
		time.Sleep(30 * time.Second)
		p.kill((victim + 1) % 3)
		p.kill((victim + 2) % 3)
		p.servers = p.servers[victim : victim+1]
		p.wantOnAll()
	})
}

func TestCrashedSourceOfACatchUpReadsOnlyTheChangedBlocks(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p, source := startWithFiles(t, true)
		r := p.start(source).replicas.get(1)
		time.Sleep(5 * time.Second)
		var read atomic.Int64
		p.disks[source].OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpRead && (c.Path == placedFile || c.Path == firstPlaces) {
				read.Add(int64(c.Len))
			}
			return nil
		})
		op, sent := p.router.op(backend.OpRead, 1, placedChunk, 0, 0), 0
		req := copyset.ExportRequest{Chunk: op.Chunk, Volume: op.Volume, Only: copyset.BlockSet{1, 0, 0, 1}}
		_, err := r.Export(t.Context(), req, func(copyset.Block) error { sent++; return nil })
		if err != nil || sent != 2 || read.Load() > 64<<10 {
			t.Errorf("it has read %d KiB to send %d blocks (error: %v)", read.Load()>>10, sent, err)
		}
	})
}

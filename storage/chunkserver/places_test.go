package chunkserver

import (
	"bytes"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

const (
	placedChunk = 100
	placesDir   = "/data/chunks/places"
	firstPlaces = placesDir + "/00000001.places"
)

// placing is a cluster with one chunk of 1 MiB, and what that chunk must have.
type placing struct {
	*cluster
	router *router
	want   []byte
	random *rand.ChaCha8
}

func startPlacing(t *testing.T, clusterVersion uint32) *placing {
	c := startCluster(t, 3, 1, func(_ int, o *Options) { o.Log.SegmentBytes = 4 << 20 })
	p := &placing{cluster: c, router: c.dial(), want: make([]byte, 1<<20), random: rand.NewChaCha8([32]byte{})}
	p.setVersion(clusterVersion)
	return p
}

func (p *placing) setVersion(v uint32) {
	p.mds.edit(func(m *fakeMDS) { m.version = v })
	time.Sleep(time.Second)
}

func (p *placing) write(off, length int64) {
	op := p.router.op(backend.OpWrite, 1, placedChunk, off, length)
	_, _ = p.random.Read(p.want[off:][:length])
	op.Data = bytes.Clone(p.want[off:][:length])
	p.router.do(op)
}

func (p *placing) snapshotAll() {
	time.Sleep(time.Second)
	for _, s := range p.servers {
		if s == nil {
			continue
		}
		if err := s.replicas.get(1).Snapshot(); err != nil {
			p.t.Fatal(err)
		}
	}
}

// leaveLog takes raft snapshots that leave no trailing entries with payloads.
func (p *placing) leaveLog() {
	p.router.write(1, placedChunk+1, 0, 1)
	p.snapshotAll()
	for _, s := range p.servers {
		if s == nil {
			continue
		}
		if err := s.raftLog.Group(1).DeleteRange(0, s.replicas.get(1).Status().Applied-1); err != nil {
			p.t.Fatal(err)
		}
	}
}

// wantOnAll reads the chunk from the store of every replica.
func (p *placing) wantOnAll() {
	p.t.Helper()
	time.Sleep(5 * time.Second)
	for i, s := range p.servers {
		got := make([]byte, len(p.want))
		ref := backend.ChunkRef{ID: placedChunk, Copyset: 1, Size: int64(len(got))}
		_, err := s.store.Blocks(p.t.Context(), ref, 7, 0, len(got)/chunkstore.BlockSize, nil, false, func(block int, data []byte) error {
			copy(got[block*chunkstore.BlockSize:], data)
			return nil
		})
		if err != nil || !bytes.Equal(got, p.want) {
			p.t.Errorf("server %d has other data (error: %v)", i+1, err)
		}
	}
}

func (p *placing) follower() (i int) {
	p.mds.await(p.t, "a leader", func(m *fakeMDS) bool {
		i = int(m.leaderOf(1)) % 3
		return m.leaderOf(1) != 0
	})
	return i
}

// traffic counts the bytes that a disk writes to chunks, places and log, and that it reads from the last two.
type traffic struct{ written, readBack atomic.Int64 }

func watchTraffic(disk *crashfs.FS) *traffic {
	t := new(traffic)
	disk.OnCall(func(c crashfs.Call) error {
		ofLog := strings.HasPrefix(c.Path, "/data/log/")
		switch {
		case c.Op == crashfs.OpWrite && (ofLog || strings.HasPrefix(c.Path, "/data/chunks/")):
			t.written.Add(int64(c.Len))
		case c.Op == crashfs.OpRead && (ofLog || strings.HasPrefix(c.Path, placesDir)):
			t.readBack.Add(int64(c.Len))
		}
		return nil
	})
	return t
}

func TestLargeWriteIsWrittenOnceWhenAllServersAreUpgraded(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, 0)
		victim := p.follower()
		perByte := func(off, length int64) float64 {
			p.write(off, length) // the log begins a segment, and makes a spare one
			time.Sleep(time.Second)
			p.snapshotAll()
			disk := watchTraffic(p.disks[victim])
			p.write(off, length)
			p.snapshotAll()
			return float64(disk.written.Load()) / float64(length)
		}
		format := func() int {
			dir, err := openDataDir(p.disks[victim].Crash(1), "/data", "")
			if err != nil {
				t.Fatal(err)
			}
			return dir.identity.Format
		}
		if n := perByte(0, 1<<20); n < 2 || format() != 1 {
			t.Errorf("beside release 2: %.2f bytes are written for each, in format %d", n, format())
		}
		p.setVersion(version.Current)
		if n := perByte(0, 1<<20); n > 1.05 || format() != 2 {
			t.Errorf("%.2f bytes are written for each, in format %d", n, format())
		}
		p.write(1000, 900<<10)
		p.wantOnAll()

		p.setVersion(0)
		p.kill(victim)
		p.start(victim)
		p.wantOnAll()
		if before := p.servers[victim].raftLog.Group(1).PlacedBytes(); before == 0 {
			t.Error("the log has lost its payloads when a server of release 2 joined")
		}
	})
}

func TestLargeWritesOfAnyAlignmentKeepTheirChecksums(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		for _, off := range []int64{0, 1, 60, 512, 4096, 64<<10 - 1} {
			for _, end := range []int64{64 << 10, 128<<10 - 1, 128 << 10, 132 << 10, 1<<20 - 512, 1 << 20} {
				p.write(off, end-off)
				p.wantOnAll()
			}
		}
	})
}

func TestLogIsNotReadBackWhileItIsWritten(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		c := startCluster(t, 3, 4, func(_ int, o *Options) { o.Log.SegmentBytes, o.Log.CacheBytes = 4<<20, 3<<20 })
		p := &placing{cluster: c, router: c.dial()}
		p.setVersion(version.Current)
		disks := []*traffic{watchTraffic(c.disks[0]), watchTraffic(c.disks[1]), watchTraffic(c.disks[2])}
		for n := range 24 {
			op := p.router.op(backend.OpWrite, backend.CopysetID(1+n/2%4), backend.ChunkID(1+n), 0, 1<<20)
			op.Data = make([]byte, 1<<20)
			p.router.do(op)
			time.Sleep(15 * time.Millisecond)
		}
		p.snapshotAll()
		for i, disk := range disks {
			if n := disk.readBack.Load(); n > 0 {
				t.Errorf("server %d has read %d bytes back", i+1, n)
			}
		}
	})
}

func TestFollowerCatchesUpOnPlaces(t *testing.T) {
	for name, fromSnapshot := range map[string]bool{"from the log on the disk": false, "from a raft snapshot": true} {
		t.Run(name, virtual.Test(func(t *testing.T) {
			p := startPlacing(t, version.Current)
			p.write(0, 1<<20)
			victim := p.follower()
			p.kill(victim)
			for range 20 {
				p.write(4096, 900<<10)
				p.write(200<<10, 512)
			}
			if fromSnapshot {
				p.write(0, 64<<10)
				p.leaveLog()
			}
			for _, other := range []int{(victim + 1) % 3, (victim + 2) % 3} { // so that nothing is cached
				p.kill(other)
				p.start(other)
			}
			p.start(victim)
			p.wantOnAll()
		}))
	}
}

func TestDamagedPlaceIsRepaired(t *testing.T) {
	flip := func(disk *crashfs.FS) error { return disk.Flip(firstPlaces, 70<<10, 1) }
	for _, c := range []struct {
		name   string
		before func(*placing)
		harm   func(*crashfs.FS) error
		// forScrub is how many chunks the start leaves for the scrub to find.
		forScrub int
	}{
		{"a bit flips while the log names the place", (*placing).snapshotAll, flip, 1},
		{"a bit flips later", (*placing).leaveLog, flip, 1},
		{"the file is deleted", (*placing).leaveLog, func(disk *crashfs.FS) error { return disk.Remove(firstPlaces) }, 0},
		{"the map is damaged", (*placing).leaveLog, func(disk *crashfs.FS) error { return disk.Flip("/data/chunks/64/0000000000000064", 12<<10, 1) }, 0},
	} {
		t.Run(c.name, virtual.Test(func(t *testing.T) {
			p := startPlacing(t, version.Current)
			p.write(0, 1<<20)
			c.before(p)
			victim := p.follower()
			p.kill(victim)
			if err := c.harm(p.disks[victim]); err != nil {
				t.Fatal(err)
			}
			s := p.start(victim)
			time.Sleep(5 * time.Second)
			if found, err := s.replicas.get(1).Scrub(t.Context(), nil); err != nil || found.Damaged != c.forScrub || found.Repaired != c.forScrub {
				t.Errorf("scrub: %+v, %v", found, err)
			}
			p.wantOnAll()
		}))
	}
}

func TestReplicaIsDamagedIfItWouldReplayADamagedPayload(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 1<<20)
		time.Sleep(time.Second)
		victim := p.follower()
		p.kill(victim)
		if err := p.disks[victim].Flip(firstPlaces, 70<<10, 1); err != nil {
			t.Fatal(err)
		}
		p.start(victim)
		p.mds.await(t, "a damaged replica", func(m *fakeMDS) bool {
			replicas := m.reports[backend.ServerID(victim+1)].Replicas
			return len(replicas) == 1 && replicas[0].State == backend.ReplicaDamaged
		})
	})
}

func TestPayloadWithoutSpaceGoesThroughTheLog(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		for _, disk := range p.disks {
			disk.OnCall(func(c crashfs.Call) error {
				if c.Op == crashfs.OpWrite && strings.HasPrefix(c.Path, placesDir) {
					return &crashfs.PartialError{N: 8192, Err: unix.ENOSPC}
				}
				return nil
			})
		}
		p.write(0, 1<<20)
		p.wantOnAll()
		for i := range p.servers {
			p.kill(i)
			p.start(i)
		}
		p.wantOnAll()
	})
}

func TestSmallWritesAfterLargeOnesStopCopyingPlaces(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		const chunks = 48
		p := startPlacing(t, version.Current)
		for n := range backend.ChunkID(chunks) {
			op := p.router.op(backend.OpWrite, 1, 1+n, 0, 1<<20)
			op.Data = make([]byte, 1<<20)
			p.router.do(op)
		}
		for off := int64(0); off < 1<<20; off += 64 << 10 {
			for n := range backend.ChunkID(chunks) {
				p.router.write(1, 1+n, off, 1)
			}
			time.Sleep(time.Second)
		}
		if copied := p.servers[0].store.Places().CopiedBytes(); copied > chunks<<20/4 {
			t.Errorf("%d of %d MiB were copied", copied>>20, chunks)
		}
	})
}

func TestSmallWritesCopyNothingOnceLargeWritesHaveStopped(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 1<<20)
		time.Sleep(15 * time.Second)
		p.write(4096, 4096)
		p.wantOnAll()
		for i, s := range p.servers {
			if copied := s.store.Places().CopiedBytes(); copied > 0 {
				t.Errorf("server %d has copied %d bytes", i+1, copied)
			}
		}
	})
}

func TestFollowerCatchesUpAfterTheLogHasLetGoOfItsPlaces(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		victim := p.follower()
		p.kill(victim)
		p.write(4096, 900<<10)
		time.Sleep(15 * time.Second)
		for i, s := range p.servers {
			if s != nil && s.raftLog.Group(1).PlacedBytes() != 0 {
				t.Errorf("the log of server %d still holds places", i+1)
			}
		}
		p.start(victim)
		p.wantOnAll()
	})
}

func TestTrimGivesTheSpaceOfPlacesBack(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		wantUsed := func(when string, want int64) {
			t.Helper()
			time.Sleep(time.Minute)
			inPlaces, _ := p.disks[0].Allocated(firstPlaces)
			home, _ := p.disks[0].Allocated("/data/chunks/64/0000000000000064")
			usage, err := p.servers[0].store.Usage(t.Context(), []backend.ChunkRef{{ID: placedChunk, Size: 1 << 20}})
			if used := inPlaces + home; used < want || used > want+16<<10 || usage != used || err != nil {
				t.Errorf("%s: %d bytes in places and %d at home, want %d; the store counts %d, %v", when, inPlaces, home, want, usage, err)
			}
		}
		trim := func(off, length int64) {
			clear(p.want[off:][:length])
			p.router.do(p.router.op(backend.OpTrim, 1, placedChunk, off, length))
		}
		for off := int64(0); off < 1<<20; off += 32 << 10 {
			p.write(off, 32<<10)
		}
		for range 10 {
			p.write(0, 1<<20)
		}
		wantUsed("overwritten", 1<<20)
		trim(4096, 512<<10)
		wantUsed("trimmed in part", 512<<10)
		p.wantOnAll()
		p.kill(0)
		p.start(0)
		trim(0, 1<<20)
		wantUsed("trimmed", 0)
	})
}

func TestTrimFreesPlacesWithinSecondsWhileTheChunkIsWritten(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 1<<20)
		time.Sleep(15 * time.Second)
		clear(p.want[:512<<10])
		p.router.do(p.router.op(backend.OpTrim, 1, placedChunk, 0, 512<<10))
		for range 3 {
			p.write(600<<10, 4096)
			time.Sleep(time.Second)
		}
		for i := range p.servers {
			if n, err := p.disks[i].Allocated(firstPlaces); n != 512<<10 {
				t.Errorf("server %d has %d bytes in places, %v", i+1, n, err)
			}
		}
		for i := range p.servers {
			p.kill(i)
			p.start(i)
		}
		p.wantOnAll()
	})
}

func TestFailedSyncOfPlacesCostsOnlyThatFile(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 512<<10)
		p.leaveLog()
		victim := p.follower()
		var failed atomic.Bool
		p.disks[victim].OnCall(func(c crashfs.Call) error {
			if c.Op == crashfs.OpSyncData && c.Path == firstPlaces && !failed.Swap(true) {
				return unix.EIO
			}
			return nil
		})
		for range 100 {
			p.write(512<<10, 64<<10)
		}
		p.leaveLog()
		p.write(0, 4096)
		p.write(512<<10, 4096)
		p.snapshotAll()
		p.wantOnAll()
	})
}

func TestDeletionFreesPlacesWithoutARaftSnapshot(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 1<<20)
		p.leaveLog()
		p.router.do(p.router.op(backend.OpTrim, 1, placedChunk, 0, 1<<20))
		time.Sleep(15 * time.Second)
		if left, err := p.disks[0].ReadDir(placesDir); len(left) > 0 || err != nil {
			t.Errorf("%q are left, %v", left, err)
		}
	})
}

func TestDamagedHeaderKeepsThePlacesOfItsChunk(t *testing.T) {
	virtual.Run(t, func(t *testing.T) {
		p := startPlacing(t, version.Current)
		p.write(0, 1<<20)
		p.leaveLog()
		victim := p.follower()
		p.kill(victim)
		if err := p.disks[victim].Flip("/data/chunks/64/0000000000000064", 20, 1); err != nil {
			t.Fatal(err)
		}
		p.kill((victim + 1) % 3) // so that it is not repaired
		p.kill((victim + 2) % 3)
		p.start(victim)
		time.Sleep(15 * time.Second)
		if n, err := p.disks[victim].Allocated(firstPlaces); n != 1<<20 {
			t.Errorf("%d bytes are in places, %v", n, err)
		}
	})
}

//go:build planted && !race

package simcluster

import (
	"context"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/testkit/crashfs"
)

const (
	logDir      = dataDir + "/log"
	chunksDir   = dataDir + "/chunks"
	placesDir   = chunksDir + "/places"
	copysetsDir = dataDir + "/copysets"
)

// drive is the disk of a machine, which outlasts its processes.
type drive struct {
	c *cluster
	// platter is a handle that is only killed: each Kill returns a new handle for the same disk.
	platter *crashfs.FS
	// syncTime is added to every sync of a file.
	syncTime atomic.Int64
	// hangs counts the faults during which no call returns, except a read from the page cache.
	hangs atomic.Int32
	// dataRead counts the bytes that were read from chunk files and places.
	dataRead atomic.Int64
	// lastLogWrite is the last write to a segment of the raft log.
	lastLogWrite atomic.Pointer[crashfs.Call]
}

func (d *drive) init(c *cluster) {
	d.c, d.platter = c, crashfs.New(crashfs.Options{Unit: pick(c, 512, 4096, 4096, 4096)})
}

// direct returns a handle without delays, for the simulation itself.
func (d *drive) direct() *crashfs.FS { return d.platter.Kill() }

func (d *drive) cutPower() { d.platter = d.platter.Crash(uint64(below(d.c, int64(1)<<62))) }

// mount returns the handle of a process.
func (d *drive) mount(life context.Context) *crashfs.FS {
	fs := d.direct()
	fs.OnCall(func(call crashfs.Call) error {
		if call.Op == crashfs.OpRead && strings.HasPrefix(call.Path, chunksDir) {
			d.dataRead.Add(int64(call.Len))
		}
		if call.Op == crashfs.OpSyncData {
			waits.Sleep(life, 100*time.Microsecond+below(d.c, time.Millisecond)+time.Duration(d.syncTime.Load()))
		}
		for d.hangs.Load() > 0 && life.Err() == nil {
			waits.Sleep(life, 100*time.Millisecond)
		}
		if life.Err() == nil && call.Op == crashfs.OpWrite && isSegment(call.Path) {
			d.lastLogWrite.Store(&call)
		}
		return nil
	})
	return fs
}

// files returns the paths of all files below a directory, in order.
func (d *drive) files(dir string) (paths []string) {
	fs := d.direct()
	names, _ := fs.ReadDir(dir) // a missing directory has no files
	slices.Sort(names)
	for _, name := range names {
		if _, err := fs.Allocated(path.Join(dir, name)); err == nil {
			paths = append(paths, path.Join(dir, name))
		} else {
			paths = append(paths, d.files(path.Join(dir, name))...)
		}
	}
	return paths
}

// chunkFiles returns the paths of the chunks and their layers.
func (d *drive) chunkFiles() []string {
	return slices.DeleteFunc(d.files(chunksDir), func(p string) bool { _, ok := chunkOfFile(p); return !ok })
}

// allocated returns the space that the files below a directory take.
func (d *drive) allocated(dir string) (bytes int64) {
	for _, p := range d.files(dir) {
		n, _ := d.direct().Allocated(p) // a file that was removed meanwhile takes none
		bytes += n
	}
	return bytes
}

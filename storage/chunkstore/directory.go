package chunkstore

import (
	"slices"
	"sync/atomic"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// subdirs is the number of directories that the chunk files are spread over.
const subdirs = 256

// directory is the tree of directories with the chunk files. It names and lists the files, and remembers each
// failed fsync of a subdirectory.
type directory struct {
	*common
	fs   disk.FS
	path string
	// failed has, for each subdirectory, the error of a failed fsync, or nil.
	failed [subdirs]atomic.Pointer[poisonError]
	// removals counts the files that were removed from each subdirectory, and durable those that an fsync has covered.
	removals, durable [subdirs]atomic.Uint64
}

// removalsDurable says whether no crash can bring back a file that was removed from a subdirectory.
func (d *directory) removalsDurable(subdir int) bool {
	return d.durable[subdir].Load() == d.removals[subdir].Load()
}

func (d *directory) pathOf(id backend.ChunkID) string {
	dir, name := chunkName(id)
	return d.path + "/" + dir + "/" + name
}

// allocated returns the space that the file of a chunk takes.
func (d *directory) allocated(id backend.ChunkID) (int64, error) { return d.fs.Allocated(d.pathOf(id)) }

func (d *directory) makeDirs() error {
	if err := d.fs.MkdirAll(d.path); err != nil {
		return disk.Error("make the chunk directory "+d.path, err)
	}
	have, err := d.fs.ReadDir(d.path)
	if err != nil {
		return disk.Error("list the chunk directory "+d.path, err)
	}
	for i := range subdirs {
		dir, _ := chunkName(backend.ChunkID(i))
		if slices.Contains(have, dir) {
			continue
		}
		if err := d.fs.MkdirAll(d.path + "/" + dir); err != nil {
			return disk.Error("make the chunk directory "+d.path+"/"+dir, err)
		}
	}
	return nil
}

// scan calls found for each chunk file.
func (d *directory) scan(found func(backend.ChunkID)) error {
	for i := range subdirs {
		dir, _ := chunkName(backend.ChunkID(i))
		names, err := d.fs.ReadDir(d.path + "/" + dir)
		if d.opts.ReadOnly && disk.NotExist(err) {
			continue // a copy may lack empty directories
		}
		if err != nil {
			return disk.Error("list the chunk directory "+d.path+"/"+dir, err)
		}
		for _, name := range names {
			id, ok := parseChunkName(dir, name)
			if !ok {
				d.log.Warn("not a chunk file, left alone", "path", d.path+"/"+dir+"/"+name)
				continue
			}
			found(id)
		}
	}
	return nil
}

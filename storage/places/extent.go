package places

import (
	"fmt"
	"io"
	"sort"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// CheckPlaces checks that each place of the map existed when this process first opened its file. If not, it returns the
// chunk offsets of the missing places, and backend.ErrChecksum. It is meaningful only for a map that an earlier process
// has written. The file must have a map.
func (f *File) CheckPlaces() (missing []int64, damage error) {
	for i, p := range f.Map() {
		if p == 0 {
			continue
		}
		lost, err := f.pool.checkPlace(p)
		if err != nil {
			return missing, disk.Error("open "+fileName(p.file()), err)
		}
		if lost {
			missing = append(missing, int64(i)*Size)
			damage = fmt.Errorf("%w: %v has data in %s/%s, which is missing or cut short", backend.ErrChecksum, f.lay.Chunk, f.pool.files.dir, fileName(p.file()))
		}
	}
	return missing, damage
}

// checkPlace reports whether a place that an earlier process has written is missing. If so, its file is marked as
// failed, and nothing is written to it any more. A write would create or extend the file. After the next start, the
// chunks that have lost data in it would then look intact, but read zeros or another chunk's data.
func (p *Pool) checkPlace(place Place) (lost bool, err error) {
	had, err := p.files.initialPlacesOf(place.file())
	lost = err == nil && place.index() >= had
	if lost {
		p.space.fail(place.file())
	}
	return lost, err
}

// initialPlacesOf returns how many places a file had when it was first opened, 0 if it did not exist.
func (d *files) initialPlacesOf(number int) (int, error) {
	if had, known := d.initialPlaces.Load(number); known {
		return had.(int), nil
	}
	f, err := d.use(number, ifExists)
	if err == nil {
		f.done()
	} else if !disk.NotExist(err) {
		return 0, err
	}
	had, _ := d.initialPlaces.Load(number)
	return had.(int), nil
}

// measure records how many places a file has when it is first opened, before a write can extend or create it. f is nil
// if there is no such file.
func (d *files) measure(number int, f io.ReaderAt) {
	if _, known := d.initialPlaces.Load(number); known {
		return
	}
	// A place that gives a read error counts as present. Bad sectors are left to the scrub.
	lacks := func(index int) bool {
		var last [1]byte
		n, err := f.ReadAt(last[:], int64(index+1)*Size-1)
		return n == 0 && err == io.EOF
	}
	had := 0
	if f != nil {
		had = maxRun
		if lacks(maxRun - 1) {
			had = sort.Search(maxRun, lacks)
		}
	}
	d.initialPlaces.LoadOrStore(number, had)
}

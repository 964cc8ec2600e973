package chunkserver

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

const (
	// keptStarts is how many starts the record has. An MDS that knows none of them is older than
	// the directory.
	keptStarts = 64
	// busyLimit is how long the server waits while the MDS says that another process is alive under its identity. A
	// process that was killed counts as alive for some seconds.
	busyLimit = 15 * time.Second
	// outdatedName is an empty file that marks a replica as outdated: it may lack entries that it had acknowledged.
	outdatedName = "outdated"
)

// startRecordNames are two copies of one record, because without it a directory looks like an old one.
var startRecordNames = []string{"life", "life-copy"}

// startRecord has the starts of the chunkserver in this directory. The MDS compares it with the last
// start that it knows: a directory that was restored from a backup, or is a copy, lacks some.
type startRecord struct {
	// Cluster is the id of the cluster, "" until the first MDS has told it.
	Cluster string   `json:"cluster,omitempty"`
	Number  uint64   `json:"number"`
	Starts  []uint64 `json:"starts"`
	// Place identifies the record's own file on the disk (disk.Placer). If the file's identity differs at a start, the
	// directory was copied or restored.
	Place string `json:"place,omitempty"`
	// Ended says that the chunkserver has shut down cleanly, and nothing has changed since. A copy without it was made
	// while the chunkserver ran, so it may be of any age.
	Ended bool `json:"ended,omitempty"`
	// AsIs tells the MDS to accept this directory although it is older. Its replicas are marked as outdated, or the
	// operator has set Options.AcceptOlder.
	AsIs bool `json:"as_is,omitempty"`
}

func fileIdentity(fsys disk.FS, path string) (string, error) {
	if p, ok := fsys.(disk.FileIdentifier); ok {
		return p.Place(path)
	}
	return "", nil
}

// loadStartRecord reads the record of starts. moved says that the directory was copied or restored since its last start, so
// only the MDS can tell whether it may serve.
func (d *dataDir) loadStartRecord() (moved bool, err error) {
	names, err := d.fs.ReadDir(d.path)
	if err != nil {
		return false, disk.Error("list "+d.path, err)
	}
	for _, name := range startRecordNames {
		var r startRecord
		found, err := getRecord(d.fs, d.path, name, &r)
		if err != nil && !errors.Is(err, backend.ErrChecksum) {
			return false, err
		}
		if !found || r.Number < d.startLog.Number {
			continue
		}
		// getRecord takes the newest intact version, which is nearly always the only one.
		at := r.Place
		for _, number := range recordVersions(names, name) {
			if at, err = fileIdentity(d.fs, recordPath(d.path, name, number)); err != nil {
				return false, disk.Error("look at the record of starts", err)
			}
			if at == r.Place {
				break
			}
		}
		moved = at != r.Place || moved && r.Number == d.startLog.Number
		d.startLog = r
	}
	return moved, nil
}

// saveStartRecord stores the record. Unless settled, the next start waits for the MDS.
func (d *dataDir) saveStartRecord(settled bool) error {
	for _, name := range startRecordNames {
		err := putRecordAt(d.fs, d.path, name, func(path string) (any, error) {
			r := d.startLog
			r.Place = "not settled"
			if settled {
				var err error
				if r.Place, err = fileIdentity(d.fs, path); err != nil {
					return nil, err
				}
			}
			return r, nil
		})
		if err != nil {
			return err
		}
	}
	d.settled = settled
	return nil
}

// recordStart records this start, and registers before anything is served: the MDS gives a new chunkserver its id, and
// says whether the directory has gone back in time. Only a directory that was not copied or restored may serve without
// an answer.
func (r *registrar) recordStart(ctx context.Context) (registered bool, err error) {
	moved, err := r.dir.loadStartRecord()
	if err != nil {
		return false, err
	}
	var number [8]byte
	rand.Read(number[:])
	before := r.dir.startLog
	l := &r.dir.startLog
	l.Number++
	l.Starts = append(l.Starts, binary.LittleEndian.Uint64(number[:]))
	l.Starts = slices.Clone(l.Starts[max(0, len(l.Starts)-keptStarts):])
	torn := moved && !l.Ended && !l.AsIs
	if r.opts.AcceptOlder {
		if err := r.acceptOlder(); err != nil {
			return false, err
		}
		l.AsIs, torn = true, false
	}
	if torn {
		r.dir.older = "it was copied while its chunkserver ran, or had crashed"
	}
	l.Ended = l.Ended && moved
	if err := r.dir.saveStartRecord(!moved); errors.Is(err, backend.ErrNoSpace) {
		r.log.Warn("this start is not recorded, as the disk is full", "err", err)
		*l = before // the MDS sees this start as the previous one
	} else if err != nil {
		return false, err
	}
	if moved {
		r.log.Warn("the data directory was copied or restored: it serves when the MDS has confirmed that it is not outdated", "dir", r.dir.path)
	}
	if registered, err = r.registerFirst(ctx, r.id() == 0 || moved || l.AsIs); err != nil || !registered {
		return false, err
	}
	return true, r.settle()
}

// settle notes that the MDS knows this start.
func (r *registrar) settle() error {
	r.dir.startLog.AsIs, r.dir.startLog.Ended = false, false
	err := r.dir.saveStartRecord(true)
	if errors.Is(err, backend.ErrNoSpace) {
		r.log.Warn("cannot record that the MDS knows this start, so the next one asks it again", "err", err)
		return nil
	}
	return err
}

// recordCleanStop notes that the chunkserver has shut down cleanly.
func (r *registrar) recordCleanStop() error {
	if r.dir == nil || !r.dir.settled {
		return nil
	}
	r.dir.startLog.Ended = true
	if err := r.dir.saveStartRecord(true); !errors.Is(err, backend.ErrNoSpace) {
		return err
	}
	return nil
}

// acceptOlder removes the marks that setOutdated has made.
func (r *registrar) acceptOlder() error {
	ids, err := r.copysetsHere()
	if err != nil {
		return err
	}
	for _, id := range ids {
		dir := r.dir.copysetDir(id)
		if err := r.fs.Remove(dir + "/" + outdatedName); err != nil && !disk.NotExist(err) {
			return disk.Error("accept an outdated replica in "+dir, err)
		}
	}
	return nil
}

// outdated is called when the directory is older than what it has acknowledged. All replicas in it, and
// those that it has lost, count as damaged from now on.
func (r *registrar) outdated(ctx context.Context) error {
	r.log.Error("the data directory may be older than what it has acknowledged: its replicas are made again from the others. If those are lost, start with --accept-older", "dir", r.dir.path, "why", r.dir.older)
	ids, err := r.copysetsHere()
	if err != nil {
		return err
	}
	copysets, err := r.opts.Topology.Copysets(ctx)
	if err != nil {
		return err
	}
	for _, c := range copysets {
		if slices.Contains(c.Peers, r.id()) && !slices.Contains(ids, c.ID) {
			ids = append(ids, c.ID)
		}
	}
	for _, id := range ids {
		r.hosts.awaitTask(id)
		err := r.manager.setOutdated(id)
		r.hosts.endTask(id)
		if err != nil {
			return err
		}
	}
	r.dir.startLog.AsIs, r.dir.older = true, ""
	return r.dir.saveStartRecord(false)
}

package embedded

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// DefaultScrubEvery is the time between the beginnings of two scrubs.
const DefaultScrubEvery = 7 * 24 * time.Hour

const (
	// scrubName is the file that records the progress of the scrub. If it is lost, the interval to the next scrub
	// starts again.
	scrubName = "scrub"
	// scrubCheckEvery is the longest time between two checks whether a scrub is due, and the shortest time between two
	// updates of the progress file during a scrub.
	scrubCheckEvery = time.Minute
	// maxScrubFile bounds what is read of that file.
	maxScrubFile = 4096
)

// scrubProgress is the content of the file.
type scrubProgress struct {
	// Began is when the last scrub began.
	Began time.Time `json:"began"`
	// Next is the chunk file at which the scrub continues, or 0 if it is complete.
	Next backend.ChunkID `json:"next"`
}

// checkChunks finishes the recovery of the chunk store, and then scrubs it until Close.
func (b *Backend) checkChunks(store *chunkstore.Store, every time.Duration) {
	defer b.reportRecomputed()
	for _, id := range store.Files() {
		began := time.Now()
		if err := store.Recover(b.background, id); err != nil && b.background.Err() == nil {
			b.log.Error("cannot check a chunk file", "chunk", id, "err", err)
		}
		if b.throttle(time.Since(began)) != nil {
			return
		}
	}
	b.reportDamage(store)
	b.reportRecomputed()
	if every < 0 {
		return
	}
	progress := b.readProgress()
	for range waits.NowAndTicks(b.background, min(scrubCheckEvery, every/10)) {
		age := time.Since(progress.Began)
		if progress.Next == 0 && age >= every {
			progress = scrubProgress{Began: time.Now(), Next: 1}
		}
		if progress.Next != 0 {
			b.scrub(store, &progress, every)
		}
	}
}

// scrub reads and verifies the files from progress.Next on, to find damage in data that no client reads.
func (b *Backend) scrub(store *chunkstore.Store, progress *scrubProgress, every time.Duration) {
	defer func() { b.writeProgress(*progress) }()
	space, _ := disk.SpaceOf(b.dir.path) // without it, the scrub has its lowest rate
	pace, written := chunkstore.ScrubPace(b.background, space.Total-space.Free, every), time.Now()
	for _, id := range store.Files() {
		if id < progress.Next {
			continue
		}
		progress.Next = id
		err := store.Scrub(b.background, id, pace)
		if b.background.Err() != nil {
			return
		}
		if err != nil {
			b.log.Error("cannot scrub a chunk file", "chunk", id, "err", err)
		}
		if time.Since(written) >= scrubCheckEvery {
			b.writeProgress(*progress)
			written = time.Now()
		}
	}
	progress.Next = 0
}

// readProgress reads the progress file. If that is missing or unusable, it writes a new one, with which the interval to
// the next scrub starts now.
func (b *Backend) readProgress() (p scrubProgress) {
	f, err := os.Open(filepath.Join(b.dir.path, scrubName))
	if err == nil {
		defer f.Close()
		err = json.NewDecoder(io.LimitReader(f, maxScrubFile)).Decode(&p)
	}
	if err != nil || p.Began.After(time.Now()) {
		p = scrubProgress{Began: time.Now()}
		b.writeProgress(p)
	}
	return p
}

func (b *Backend) writeProgress(p scrubProgress) {
	text, _ := json.Marshal(p) // it has no type that can fail
	if err := os.WriteFile(filepath.Join(b.dir.path, scrubName), text, 0o600); err != nil {
		b.log.Warn("cannot note how far the scrub has come", "err", err)
	}
}

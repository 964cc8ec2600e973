package chunkserver

import (
	"errors"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// metadataSeen remembers the newest position of the cluster's metadata that an MDS has reported. An MDS that starts
// with an older position learns from this that it was restored from an old copy. The position is stored, because the
// MDS and this server may have been down at the same time.
type metadataSeen struct {
	*core
	// mu guards far and at.
	mu       sync.Mutex
	position backend.Progress
	// at is when an MDS last reported far.
	at time.Time
	// changed has a token while far may be newer than what is stored.
	changed chan struct{}
}

// metadataRecord is its form on disk.
type metadataRecord struct {
	History  string `json:"history"`
	Restores uint64 `json:"restores,omitempty"`
	Index    uint64 `json:"index"`
	Writer   uint64 `json:"writer,omitempty"`
}

// load reads what is stored. Other chunkservers know it too, so a damaged record is the same as none.
func (m *metadataSeen) load() error {
	var r metadataRecord
	_, err := getRecord(m.fs, m.dir.path, metadataName, &r)
	if errors.Is(err, backend.ErrChecksum) {
		m.log.Warn("the record of how far the metadata of the cluster had come is damaged: the MDS will say so again", "err", err)
		r, err = metadataRecord{}, nil
	}
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.position = backend.Progress(r)
	return nil
}

// see records the position that an MDS has reported, unless it is older than the known one. It says whether another
// history has begun.
func (m *metadataSeen) see(p backend.Progress) (anew bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if p.History == "" || p.Behind(m.position) {
		return false
	}
	before := m.position
	m.position, m.at = p, time.Now()
	if p != before {
		waits.Wake(m.changed)
	}
	return before.History != "" && before.History != p.History
}

// isFresh is backend.Report.Follows.
func (m *metadataSeen) isFresh() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return time.Since(m.at) < backend.FollowsFor
}

func (m *metadataSeen) newest() backend.Progress {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.position
}

// run stores the position whenever it changes. Reports do not wait for it: the disk may hang.
func (m *metadataSeen) run() {
	for {
		select {
		case <-m.changed:
		case <-m.life.Done():
			select {
			case <-m.changed:
			default:
				return
			}
		}
		if err := putRecord(m.fs, m.dir.path, metadataName, metadataRecord(m.newest())); err != nil {
			m.log.Error("cannot note how far the metadata of the cluster are", "err", err)
		}
	}
}

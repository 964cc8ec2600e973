package chunkserver

import (
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
)

// book is the address book: the addresses of all chunkservers, as the MDS last reported them. It is stored, so that a
// restart does not need the MDS.
type book struct {
	// mu guards servers. The map is replaced, never changed.
	mu      sync.RWMutex
	servers map[backend.ServerID]bookEntry
}

type bookEntry struct {
	Address string `json:"address"`
	Peer    string `json:"peer"`
	// UUID is "" unless the server has a key with which it can prove it.
	UUID string `json:"uuid,omitempty"`
}

// bookRecord is the book's form on disk.
type bookRecord struct {
	Servers map[backend.ServerID]bookEntry `json:"servers"`
}

// load reads the stored book. The MDS sends it again, so a damaged one is the same as none.
func (b *book) load(d *dataDir, log *slog.Logger) error {
	var r bookRecord
	_, err := getRecord(d.fs, d.path, bookName, &r)
	if errors.Is(err, backend.ErrChecksum) {
		log.Warn("the stored addresses of the other chunkservers are damaged: the MDS will send them again", "err", err)
		r, err = bookRecord{}, nil
	}
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.servers = r.Servers
	return nil
}

// update adds the servers that the MDS knows, and reports whether that changed the book. It
// removes none: an MDS that was restored from a backup may not know all.
func (b *book) update(servers []backend.ServerInfo) (changed bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	next := maps.Clone(b.servers)
	if next == nil {
		next = make(map[backend.ServerID]bookEntry)
	}
	for _, s := range servers {
		e := bookEntry{Address: s.Address, Peer: s.PeerAddress}
		if backend.HasKey(s.UUID) {
			e.UUID = s.UUID
		}
		if s.ID != 0 && e.Address != "" && e.Peer != "" && next[s.ID] != e {
			next[s.ID] = e
			changed = true
		}
	}
	b.servers = next
	return changed
}

func (b *book) save(d *dataDir) error {
	b.mu.RLock()
	r := bookRecord{Servers: b.servers}
	b.mu.RUnlock()
	return putRecord(d.fs, d.path, bookName, r)
}

// address returns the address of a server's chunk service, "" if it is unknown.
func (b *book) address(id backend.ServerID) string {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.servers[id].Address
}

// uuid returns the UUID that a server has to prove, "" for none.
func (b *book) uuid(id backend.ServerID) string {
	b.mu.RLock()
	defer b.mu.RUnlock()
	return b.servers[id].UUID
}

func (b *book) ids() []backend.ServerID {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Keys(b.servers))
}

// addresses returns those of all chunk services.
func (b *book) addresses() (all []string) {
	b.mu.RLock()
	defer b.mu.RUnlock()
	for _, e := range b.servers {
		all = append(all, e.Address)
	}
	return all
}

func (b *book) peerAddresses() map[backend.ServerID]string {
	b.mu.RLock()
	defer b.mu.RUnlock()
	peers := make(map[backend.ServerID]string, len(b.servers))
	for id, e := range b.servers {
		peers[id] = e.Peer
	}
	return peers
}

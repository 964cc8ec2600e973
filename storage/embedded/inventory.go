package embedded

import (
	"context"
	"encoding/json"

	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// MaxInventory is the longest Inventory, in bytes.
const MaxInventory = 2 * chunkstore.MaxInventory

// inventory lists the chunks of a data directory, for the gateway that replaces this one: see chunkstore.Inventory. It
// is valid as long as the metadata's change counter equals Changes. That suffices because a volume must be opened
// before its chunks can change, and opening it changes the metadata.
type inventory struct {
	UUID    string `json:"uuid"`
	Changes uint64 `json:"changes"`
	Chunks  []byte `json:"inventory"`
}

// Sync makes everything durable while the Backend is in use. Close is quicker afterwards.
func (b *Backend) Sync(ctx context.Context) error {
	if s, ok := b.chunks.(*chunkstore.Store); ok {
		return s.CleanAll(ctx)
	}
	return nil
}

// Inventory returns a value for Options.Inventory, or nil. Call it after Close.
func (b *Backend) Inventory() []byte { return b.inventory }

// makeInventory returns the encoded inventory, or nil if there is none. The chunk store must be closed, and the
// metadata still open.
func (b *Backend) makeInventory() []byte {
	chunks, onDisk := b.chunks.(*chunkstore.Store)
	db, counting := b.db.(store.ChangeCounter)
	if !onDisk || !counting {
		return nil
	}
	list := chunks.Inventory()
	changes, err := db.Changes()
	if list == nil || err != nil {
		return nil
	}
	text, err := json.Marshal(inventory{b.dir.identity.UUID, changes, list.Encode(nil)})
	if err != nil || len(text) > MaxInventory {
		return nil
	}
	return text
}

// readInventory returns the chunks in an Inventory, or nil if it is not valid for this directory.
func (d *dataDir) readInventory(db store.Store, text []byte) *chunkstore.Inventory {
	var i inventory
	if len(text) == 0 || json.Unmarshal(text, &i) != nil || i.UUID != d.identity.UUID {
		return nil
	}
	counter, ok := db.(store.ChangeCounter)
	if !ok {
		return nil
	}
	if changes, err := counter.Changes(); err != nil || changes != i.Changes {
		return nil
	}
	list, err := chunkstore.DecodeInventory(i.Chunks)
	if err != nil {
		return nil
	}
	return list
}

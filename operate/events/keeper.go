package events

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

const (
	// keptPrefix begins the key of a Keeper's page. The page's ring and the ID of its first event follow.
	keptPrefix = keyPrefix + "kept/"
	// keptPages bounds the pages of all rings together.
	keptPages = 4096
	// lateAfter is how far the time of an event may be from that of the MDS without a note in Event.StoredAt.
	lateAfter = time.Minute
)

// ErrAppendOnly refuses a change of stored events.
var ErrAppendOnly = fmt.Errorf("%w: nobody may change or delete events: the MDS removes the oldest ones itself", backend.ErrDenied)

// Keeper is the only writer of a cluster's log, so that a stolen certificate cannot falsify it. It runs in the leading
// MDS. Gateways append as they would to any store, but the Keeper never stores the records that they send. It takes the
// new events out of them, and writes these to pages of its own, with the sender's certificate.
//
// Each certificate has rings of its own, so a flood displaces the flooder's events. If all rings together are full, the
// largest one loses its oldest page. The zero Keeper is ready, and its methods may be called concurrently.
type Keeper struct {
	// mu serializes appends, so that readers see events in the order of their IDs. It guards the fields below.
	mu sync.Mutex
	// rings has the keys of each ring's pages in the store indexed, oldest first. Each term of an MDS is another store.
	rings   map[string][]string
	indexed backend.RecordStore
}

// Put serves a PutRecord of a record of the log, for the holder of a certificate.
func (k *Keeper) Put(ctx context.Context, store backend.RecordStore, certificate string, sent backend.Record) error {
	all, err := store.Records(ctx, headKey)
	if err != nil {
		return err
	}
	var stored backend.Record
	if len(all) > 0 {
		stored = all[0]
	}
	head, err := decode(stored)
	if err != nil {
		return err
	}
	proposed, err := decode(backend.Record{Data: sent.Data, Version: 1})
	if err != nil {
		return ErrAppendOnly
	}
	added, honest := head.additions(proposed, sent.Key)
	switch {
	case !honest && sent.Key == headKey && sent.Version != stored.Version:
		return fmt.Errorf("%w: record %s has changed: read it again", backend.ErrConflict, headKey)
	case !honest:
		return ErrAppendOnly
	}
	for i, e := range added {
		e.Certificate, e.SeenByMDS = certificate, false
		if e.Source != Schedule && e.Source != System && e.Source != Tenant { // Further sources would be further rings.
			e.Source = Person
		}
		added[i] = e.bounded()
	}
	return k.append(ctx, store, added)
}

// additions returns the events that a proposed record adds to the head, and whether appendEvents could have proposed it.
//
// The head has events only if an MDS of 0.5.0 has put them there, and a Keeper leaves them as they are. So each gateway
// tries again and again to move them to a page, and omits whole pages of them from the head that it sends.
func (p page) additions(proposed page, key string) (added []Event, honest bool) {
	repeated := 0
	for _, e := range proposed.Events {
		switch {
		case !slices.ContainsFunc(p.Events, func(had Event) bool { return had.ID >= e.ID }):
			added = append(added, e)
		case slices.ContainsFunc(p.Events, func(had Event) bool { return had.ID == e.ID && had.repeats(e) }):
			repeated++
		default:
			return nil, false
		}
	}
	if key != headKey {
		return nil, len(added) == 0 && repeated == pageEvents
	}
	return added, len(added) <= pageEvents && (len(p.Events)-repeated)%pageEvents == 0
}

// repeats reports whether two events say the same. It ignores what a store adds, and what a server of 0.5.0 drops.
func (e Event) repeats(other Event) bool {
	return e.At.Equal(other.At) && e.Who == other.Who && e.From == other.From && e.Action == other.Action && e.Subject == other.Subject && e.Detail == other.Detail
}

func (e Event) ring() string {
	return fmt.Sprintf("%s%.8x/", keptPrefix, sha256.Sum256(fmt.Append(nil, e.Certificate, "\n", e.Source, "\n", e.Ring)))
}

// append stores events. A retry adds no duplicates while the events are in the last page of their ring.
func (k *Keeper) append(ctx context.Context, store backend.RecordStore, batch []Event) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	// A caller that hangs up must not interrupt a write, or the index would have to be read again.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()
	err := k.index(ctx, store)
	for len(batch) > 0 && err == nil {
		n := 1
		for n < len(batch) && batch[n].ring() == batch[0].ring() {
			n++
		}
		err = k.appendToRing(ctx, store, batch[0].ring(), batch[:n])
		batch = batch[n:]
	}
	if err != nil {
		k.indexed = nil
	}
	return err
}

func (k *Keeper) index(ctx context.Context, store backend.RecordStore) error {
	if k.indexed == store {
		return nil
	}
	pages, err := store.Records(ctx, keptPrefix)
	k.rings, k.indexed = map[string][]string{}, store
	for _, r := range pages {
		ring, _ := path.Split(r.Key)
		k.rings[ring] = append(k.rings[ring], r.Key)
	}
	return err
}

func (k *Keeper) appendToRing(ctx context.Context, store backend.RecordStore, ring string, batch []Event) (err error) {
	var record backend.Record
	if keys := k.rings[ring]; len(keys) > 0 {
		if record, err = store.Record(ctx, keys[len(keys)-1]); err != nil {
			return err
		}
	}
	last, err := decode(record)
	batch = slices.DeleteFunc(slices.Clone(batch), func(e Event) bool { return slices.ContainsFunc(last.Events, e.repeats) })
	if len(batch) == 0 {
		return nil
	}
	startsPage := err != nil || record.Version == 0 || len(last.Events) >= pageEvents
	if err := number(ctx, store, batch); err != nil {
		return err
	}
	if startsPage {
		record, last = backend.Record{Key: fmt.Sprintf("%s%016x", ring, batch[0].ID)}, page{}
		k.rings[ring] = append(k.rings[ring], record.Key)
	}
	data, err := page{Events: append(last.Events, batch...)}.encode()
	if err == nil {
		_, err = store.PutRecord(ctx, record.Key, data, record.Version)
	}
	if err != nil || !startsPage {
		return err
	}
	return k.trim(ctx, store)
}

// number gives events their IDs from the head, and notes the present time in those that claim another.
func number(ctx context.Context, store backend.RecordStore, batch []Event) error {
	_, err := records.Update(ctx, store, headKey, func(old backend.Record) ([]byte, error) {
		head, err := decode(old)
		if err != nil {
			return nil, err
		}
		for i := range batch {
			head.Last++
			batch[i].ID, batch[i].StoredAt = head.Last, time.Time{}
			if time.Since(batch[i].At).Abs() > lateAfter {
				batch[i].StoredAt = time.Now().UTC()
			}
		}
		return head.encode()
	})
	return err
}

// trim deletes the oldest page of the largest ring, if that ring or the whole log has too many.
func (k *Keeper) trim(ctx context.Context, store backend.RecordStore) error {
	total := 0
	for _, keys := range k.rings {
		total += len(keys)
	}
	keys := slices.MaxFunc(slices.Collect(maps.Values(k.rings)), func(a, b []string) int {
		return cmp.Or(len(a)-len(b), strings.Compare(path.Base(b[0]), path.Base(a[0])))
	})
	if len(keys) <= ringPages+1 && total <= keptPages { // The last page of a ring may have only one event.
		return nil
	}
	ring, _ := path.Split(keys[0])
	k.rings[ring] = keys[1:]
	if len(keys) == 1 {
		delete(k.rings, ring)
	}
	_, err := records.Update(ctx, store, keys[0], func(backend.Record) ([]byte, error) { return nil, nil })
	return err
}

package mds

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// registry tracks the clients of each volume, so that no volume is removed or rolled back under a client that has no
// lease.
//
// Gateways repeat their reports like lease renewals, and the registry keeps them in memory. A new MDS has heard none of
// them, and must not conclude that there are no clients. So a gateway that has clients of a volume without owning it
// also has a stored record, which replaces its report during the first lease time of an MDS.
type registry struct {
	db    store.Store
	ttl   time.Duration // 0 for reports that last for ever
	now   func() time.Time
	began time.Time

	mu    sync.Mutex // guards all below
	heard map[backend.VolumeID]map[string]heardReport
	swept time.Time
}

type heardReport struct {
	attach.Report
	at time.Time
}

const attachedRecords = "attached/"

func attachedPrefix(id backend.VolumeID) string {
	return fmt.Sprintf("%s%d/", attachedRecords, uint64(id))
}

func attachedKey(r attach.Report) string {
	return fmt.Sprintf("%s%.16x", attachedPrefix(r.Volume), sha256.Sum256([]byte(r.Gateway)))
}

func newRegistry(db store.Store, ttl time.Duration, now func() time.Time) *registry {
	return &registry{db: db, ttl: ttl, now: now, began: now(), swept: now(), heard: map[backend.VolumeID]map[string]heardReport{}}
}

var _ attach.Registry = (*MDS)(nil)

// ReportAttachments notes who uses volumes at a gateway. It is for package gateway.
func (m *MDS) ReportAttachments(ctx context.Context, reports []attach.Report) error {
	if len(reports) > attach.MaxReports {
		return fmt.Errorf("%w: %d reports of attachments: send at most %d at a time", backend.ErrInvalid, len(reports), attach.MaxReports)
	}
	for _, r := range reports {
		if err := checkReport(r); err != nil {
			return err
		}
	}
	if m.attached.hear(reports) {
		stored, err := store.Read(ctx, m.db, func(tx store.Txn) ([]attach.Report, error) { return storedReports(tx, 0) })
		if err != nil {
			return err
		}
		reports = slices.Concat(reports, stored)
	}
	return m.attached.record(ctx, reports)
}

func checkReport(r attach.Report) error {
	malformed := func(c attach.Client) bool {
		return len(c.Name) > attach.MaxClientBytes || store.CheckOwner(c.String()) != nil
	}
	if r.Volume == 0 || len(r.Clients) > attach.MaxClients || slices.ContainsFunc(r.Clients, malformed) {
		return fmt.Errorf("%w: a report of attachments needs a volume, and at most %d clients with printable names of at most %d bytes",
			backend.ErrInvalid, attach.MaxClients, attach.MaxClientBytes)
	}
	return store.CheckOwner(r.Gateway)
}

// ListAttachments returns the reports about a volume, or for 0 about all, by volume and gateway. It is for package gateway.
func (m *MDS) ListAttachments(ctx context.Context, volume backend.VolumeID) (all []attach.Report, err error) {
	return store.Read(ctx, m.db, func(tx store.Txn) ([]attach.Report, error) { return m.attached.list(tx, volume) })
}

func (g *registry) expired(at time.Time) bool { return g.ttl > 0 && g.now().Sub(at) >= g.ttl }

// hear notes reports. Once in a lease time it forgets those that have expired, and then returns true.
func (g *registry) hear(reports []attach.Report) (swept bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range reports {
		if g.heard[r.Volume] == nil {
			g.heard[r.Volume] = map[string]heardReport{}
		}
		if last := g.heard[r.Volume][r.Gateway]; last.Process != r.Process || last.Sequence <= r.Sequence {
			g.heard[r.Volume][r.Gateway] = heardReport{r, g.now()}
		}
	}
	if !g.expired(g.swept) {
		return false
	}
	g.swept = g.now()
	maps.DeleteFunc(g.heard, func(_ backend.VolumeID, of map[string]heardReport) bool {
		maps.DeleteFunc(of, func(_ string, h heardReport) bool { return g.expired(h.at) })
		return len(of) == 0
	})
	return true
}

// record creates or deletes the stored records for the volumes and gateways that reports name, to match the newest
// report of each.
func (g *registry) record(ctx context.Context, reports []attach.Report) error {
	errDiffers := errors.New("a record must change")
	compare := func(change func(tx store.Txn, key string, next *backend.Record) error) func(store.Txn) error {
		return func(tx store.Txn) error {
			for _, r := range reports {
				old, err := store.GetRecord(tx, attachedKey(r))
				if next := g.recordFor(r); err == nil && (old.Version != 0) != (next != nil) {
					err = change(tx, old.Key, next)
				}
				if err != nil {
					return err
				}
			}
			return nil
		}
	}
	if err := g.db.View(ctx, compare(func(store.Txn, string, *backend.Record) error { return errDiffers })); !errors.Is(err, errDiffers) {
		return err
	}
	return g.db.Update(ctx, compare(setRecord))
}

// recordFor returns the record for a report's volume and gateway, or nil if there must be none.
func (g *registry) recordFor(r attach.Report) *backend.Record {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.heard[r.Volume][r.Gateway].Unleased() {
		return &backend.Record{Data: []byte(r.Gateway)}
	}
	return nil
}

// storedReports returns a report with one unknown client for each record of a volume, or for 0 of all volumes.
func storedReports(tx store.Txn, volume backend.VolumeID) (all []attach.Report, err error) {
	prefix := attachedRecords
	if volume != 0 {
		prefix = attachedPrefix(volume)
	}
	err = store.ScanRecords(tx, prefix, "", 0, func(stored backend.Record) bool {
		r := attach.Report{Gateway: string(stored.Data), Clients: []attach.Client{{Kind: attach.Unknown, State: attach.Standby, Guards: true}}}
		if _, err := fmt.Sscanf(stored.Key, attachedRecords+"%d/", &r.Volume); err == nil && checkReport(r) == nil {
			all = append(all, r)
		}
		return true
	})
	return all, err
}

// list returns the current reports about a volume, or for 0 about all volumes.
func (g *registry) list(tx store.Txn, volume backend.VolumeID) (all []attach.Report, err error) {
	if g.ttl > 0 && !g.expired(g.began) {
		all, err = storedReports(tx, volume)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	all = slices.DeleteFunc(all, func(r attach.Report) bool { return g.heard[r.Volume][r.Gateway].Gateway != "" })
	volumes := []backend.VolumeID{volume}
	if volume == 0 {
		volumes = slices.Collect(maps.Keys(g.heard))
	}
	for _, id := range volumes {
		for _, h := range g.heard[id] {
			if len(h.Clients) > 0 && !g.expired(h.at) {
				all = append(all, h.Report)
			}
		}
	}
	slices.SortFunc(all, func(a, b attach.Report) int {
		return cmp.Or(cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Gateway, b.Gateway))
	})
	return all, err
}

package events

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

const (
	keyPrefix = backend.EventRecords
	headKey   = keyPrefix + "head"
	format    = 1
	// A source keeps at least pageEvents * ringPages events.
	pageEvents = 16
	ringPages  = 625
)

// page is a record of events. Only the head has Last and Pages.
type page struct {
	Format int     `json:"format"`
	Events []Event `json:"events"`
	// Last is the newest ID. Pages counts the pages that each source has filled.
	Last  uint64            `json:"last,omitempty"`
	Pages map[Source]uint64 `json:"pages,omitempty"`
}

func decode(r backend.Record) (p page, err error) {
	if r.Version != 0 && (len(r.Data) > backend.MaxRecordData || json.Unmarshal(r.Data, &p) != nil || p.Format != format) {
		return page{}, fmt.Errorf("%w: record %s is damaged, or of a newer version", backend.ErrNotSupported, r.Key)
	}
	return p, nil
}

func (p page) encode() ([]byte, error) {
	var data bytes.Buffer
	to := json.NewEncoder(&data)
	to.SetEscapeHTML(false)
	p.Format = format
	err := to.Encode(p)
	return data.Bytes(), err
}

// appendEvents stores at most pageEvents events. A retry adds no duplicates while the events are still in the head.
func appendEvents(ctx context.Context, store backend.RecordStore, batch []Event) error {
	_, err := records.Update(ctx, store, headKey, func(old backend.Record) ([]byte, error) {
		head, err := decode(old)
		if err != nil {
			return nil, err
		}
		stored := head.Events
		if err := head.movePages(ctx, store); err != nil {
			return nil, err
		}
		for _, e := range batch {
			if !slices.ContainsFunc(stored, func(had Event) bool { had.ID = 0; return had == e }) {
				head.Last++
				e.ID = head.Last
				head.Events = append(head.Events, e)
			}
		}
		return head.encode()
	})
	return err
}

// movePages moves full pages out of the head. They hold only stored events, so concurrent writers store identical
// pages.
func (p *page) movePages(ctx context.Context, store backend.RecordStore) error {
	bySource := map[Source][]Event{}
	for _, e := range p.Events {
		bySource[e.Source] = append(bySource[e.Source], e)
	}
	p.Events = nil
	if p.Pages == nil {
		p.Pages = map[Source]uint64{}
	}
	for source, list := range bySource {
		if len(list) >= pageEvents {
			key := fmt.Sprintf("%s%s/%d", keyPrefix, source, p.Pages[source]%ringPages)
			if _, err := records.Update(ctx, store, key, func(backend.Record) ([]byte, error) { return page{Events: list[:pageEvents]}.encode() }); err != nil {
				return err
			}
			p.Pages[source]++
			list = list[pageEvents:]
		}
		p.Events = append(p.Events, list...)
	}
	return nil
}

// Reader has a copy of the log. Its methods may be called concurrently.
type Reader struct {
	follower *records.Follower
	pages    map[string][]Event // the follower serializes its use

	// mu guards all.
	mu  sync.Mutex
	all Log
}

// NewReader reads nothing before Read.
func NewReader(store backend.RecordStore) *Reader {
	r := &Reader{pages: map[string][]Event{}}
	r.follower = records.Follow(records.FeedOf(store), keyPrefix, r.apply)
	return r
}

func (r *Reader) apply(changed []backend.Record) {
	for _, record := range changed {
		p, _ := decode(record) // the other pages are still of use
		r.pages[record.Key] = p.Events
	}
	var all Log
	for _, list := range r.pages {
		for i := range list {
			all = append(all, &list[i])
		}
	}
	slices.SortFunc(all, func(a, b *Event) int { return cmp.Compare(a.ID, b.ID) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = slices.CompactFunc(all, func(a, b *Event) bool { return a.ID == b.ID }).withoutEchoes()
}

// echoWithin is how far apart a destructive call and its report may be.
const echoWithin = 10 * time.Minute

// withoutEchoes leaves out each destructive call that the MDS has seen if the same certificate has also reported it,
// because the report names the user. Once the report is displaced, the event of the MDS shows again.
func (l Log) withoutEchoes() Log {
	type change struct {
		certificate, action, subject string
		volume                       backend.VolumeID
	}
	unpaired, echoes := map[change]*Event{}, map[*Event]bool{}
	pair := func(e *Event, action, subject string, volume backend.VolumeID) {
		c := change{e.Certificate, action, unrooted(subject), volume}
		other := unpaired[c]
		if other == nil || other.SeenByMDS == e.SeenByMDS || e.At.Sub(other.At).Abs() > echoWithin {
			unpaired[c] = e
			return
		}
		delete(unpaired, c)
		echoes[e], echoes[other] = e.SeenByMDS, other.SeenByMDS
	}
	for _, e := range l {
		switch e.Action {
		case SnapshotRemoved:
			pair(e, e.Action, e.Subject, 0)
		case VolumeRemoved, VolumePurged:
			pair(e, e.Action, e.Subject, e.VolumeID)
			if e.Action == VolumeRemoved && e.Detail == "purge" {
				pair(e, VolumePurged, e.Subject, e.VolumeID)
			}
		case RolledBack: // The MDS does not learn to which snapshot.
			volume, _, _ := backend.SplitSnapshot(e.Subject)
			pair(e, e.Action, volume, 0)
		}
	}
	return slices.DeleteFunc(l, func(e *Event) bool { return echoes[e] })
}

// Read returns the log as it is now.
func (r *Reader) Read(ctx context.Context) (Log, error) {
	err := r.follower.Refresh(ctx)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.all, err
}

// Log has events by ID. It does not change.
type Log []*Event

// Find returns the chosen events, oldest first.
func (l Log) Find(f Filter) []Event {
	if len(l) > 0 && l[len(l)-1].ID < f.After {
		f.After = 0
	}
	var volume *lineage
	if f.Volume != "" {
		volume = l.lineageOf(f.Volume)
	}
	found := []Event{}
	for _, e := range slices.Backward(l) {
		if e.ID <= f.After || f.Limit > 0 && len(found) == f.Limit {
			break
		}
		if (f.Before == 0 || e.ID < f.Before) && (volume == nil || volume.has(e)) && e.contains(f.Text) {
			found = append(found, *e)
		}
	}
	slices.Reverse(found)
	return found
}

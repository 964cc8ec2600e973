package health

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/operate/events"
)

const (
	// A problem gets its first event when it has lasted for beginsAfter, and its second when it has been gone for
	// endsAfter. So an election makes none, and a problem that flickers makes two.
	beginsAfter = 3 * time.Second
	endsAfter   = 5 * time.Second
	// inheritedFor is how long a new Journal waits for its predecessor's problems to be found again, before it ends
	// them.
	inheritedFor = 15 * time.Second
	// maxInherited bounds the stored problems, so that they fit into one record.
	maxInherited = 100
)

// Journal turns the beginnings and the ends of problems into events. It is for one goroutine.
//
// It stores which problems have begun, so that a restart or a failover neither repeats their beginning nor loses their
// end. It writes only when that list changes.
type Journal struct {
	// Store has the list. Who is the events' Who, and Owner names the server whose successor takes the list over.
	Store      backend.RecordStore
	Who, Owner string
	Add        func(events.Event)

	open map[problem.Key]*entry
	// loaded says that the stored list was read, and changed that it differs from open. Neither is tried before retry.
	loaded, changed bool
	retry           time.Time
}

type entry struct {
	last problem.Problem
	// seen is when the problem was first seen, and gone when it was first missed, zero while it is there.
	seen, gone time.Time
	begun      bool
}

type journalRecord struct {
	Format int           `json:"format"`
	Open   []problem.Key `json:"open"`
}

func (j *Journal) key() string {
	return fmt.Sprintf("monitor/problems/%.16x", sha256.Sum256([]byte(j.Owner)))
}

// Note takes the list of all present problems. Call it about once a second.
func (j *Journal) Note(ctx context.Context, all []problem.Problem, now time.Time) {
	if j.open == nil {
		j.open = map[problem.Key]*entry{}
	}
	j.sync(ctx, now)
	present := map[problem.Key]bool{}
	for _, p := range all {
		key := p.Key()
		e := cmp.Or(j.open[key], &entry{seen: now})
		j.open[key], present[key], e.last, e.gone = e, true, p, (time.Time{})
		if !e.begun && now.Sub(e.seen) >= beginsAfter {
			e.begun, j.changed = true, true
			j.add(e.seen, events.ProblemBegun, p, p.String())
		}
	}
	for key, e := range j.open {
		if present[key] {
			continue
		}
		e.gone = cmp.Or(e.gone, now)
		if !e.begun {
			delete(j.open, key)
		} else if now.Sub(e.gone) >= endsAfter {
			delete(j.open, key)
			j.changed = true
			j.add(e.gone, events.ProblemEnded, e.last, e.lasted())
		}
	}
	j.sync(ctx, now)
}

func (e *entry) lasted() string {
	began := e.seen
	if since, err := time.Parse(time.RFC3339, e.last.Since); err == nil && since.Before(e.gone) {
		began = since
	}
	if began.IsZero() { // only the predecessor has seen it begin
		return "it is over"
	}
	return "it has lasted for " + e.gone.Sub(began).Round(time.Second).String()
}

func (j *Journal) add(at time.Time, action string, p problem.Problem, detail string) {
	j.Add(events.Event{At: at, Source: events.System, Who: j.Who, Action: action, Subject: p.Subject.Name, Problem: p.Kind, Detail: fmt.Sprintf("%s: %s", p.Kind, detail)})
}

// sync reads the stored list once, and then keeps it up to date. The events do not wait for metadata that fail.
func (j *Journal) sync(ctx context.Context, now time.Time) {
	if j.loaded && !j.changed || now.Before(j.retry) {
		return
	}
	ctx, cancel := timing.Within(ctx, j.Store, backend.CheckTimeout)
	defer cancel()
	var err error
	if !j.loaded {
		err = j.load(ctx, now)
	} else if err = j.save(ctx); err == nil {
		j.changed = false
	}
	if err != nil {
		j.retry = now.Add(endsAfter)
	}
}

func (j *Journal) load(ctx context.Context, now time.Time) error {
	r, err := j.Store.Record(ctx, j.key())
	if err != nil && !errors.Is(err, backend.ErrNotFound) {
		return err
	}
	var stored journalRecord
	j.loaded = true
	if decode(r, &stored, &stored.Format) != nil {
		return nil // the next change replaces it
	}
	for _, key := range stored.Open {
		if j.open[key] == nil {
			j.open[key] = &entry{last: problem.New(key.Kind, key.Type.Named(key.Name), ""), gone: now.Add(inheritedFor - endsAfter), begun: true}
		}
	}
	return nil
}

func (j *Journal) save(ctx context.Context) error {
	stored := journalRecord{Format: format}
	for key, e := range j.open {
		if e.begun && len(stored.Open) < maxInherited {
			stored.Open = append(stored.Open, key)
		}
	}
	if len(stored.Open) == 0 {
		return deleteRecord(ctx, j.Store, j.key())
	}
	slices.SortFunc(stored.Open, func(a, b problem.Key) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Name, b.Name)) })
	_, err := records.Update(ctx, j.Store, j.key(), func(backend.Record) ([]byte, error) { return json.Marshal(stored) })
	return err
}

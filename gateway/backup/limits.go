package backup

import (
	"cmp"
	"context"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
)

// warningLife is when a warning expires, so that those of removed volumes and backup places go away. It is longer than
// the interval of a weekly schedule.
const warningLife = 8 * 24 * time.Hour

// nearLimits remembers the limits that this gateway's tasks have found to be nearly reached, so that a status need not
// ask a backup place.
type nearLimits struct {
	limit int // if not 0, it replaces all limits: the real ones take terabytes to reach

	mu    sync.Mutex // guards found
	found map[limitID]limitWarning
}

type limitID struct{ endpoint, url, series, units string }

type limitWarning struct {
	text string
	at   time.Time
}

// open opens a target, and watches its limits and whether it answers.
func (s *Service) open(ctx context.Context, t Target, create bool) (*repository.Repository, error) {
	if ctx.Value(callerKey{}) == nil {
		ctx = context.WithValue(ctx, callerKey{}, caller{watch: &s.watch})
	}
	repo, err := t.open(ctx, create)
	if err == nil {
		repo.ReportUse(func(u repository.Use) { s.near.note(t, u) })
	}
	return repo, err
}

func (n *nearLimits) note(t Target, u repository.Use) {
	id, subject := limitID{t.Endpoint, path.Clean(t.URL), u.Series, u.Units}, "the backup place "+t.URL
	if u.Volume != "" {
		subject = "volume " + u.Volume + " in " + subject
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.found == nil {
		n.found = map[limitID]limitWarning{}
	}
	delete(n.found, id)
	for _, text := range backend.LimitWarning(subject, u.Used, cmp.Or(n.limit, u.Limit), u.Units, u.Cure) {
		n.found[id] = limitWarning{text, time.Now()}
	}
}

func (n *nearLimits) warnings() (all []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for id, w := range n.found {
		if time.Since(w.at) > warningLife {
			delete(n.found, id)
		} else {
			all = append(all, w.text)
		}
	}
	slices.Sort(all)
	return all
}

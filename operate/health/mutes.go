package health

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/problem"
)

const (
	// longestMute bounds a mute, so that no problem is forgotten permanently.
	longestMute = 30 * 24 * time.Hour
	// maxMutes bounds the mutes, so that they fit into one record.
	maxMutes = 100
)

// Mutes silence problems that an operator knows of.
//
// A mute covers one problem as it was when it was muted, and not its kind. So another disk that dies is reported, and
// so is the same problem once it is more severe, concerns more copysets or volumes, or its disk is fuller. A mute
// outlasts its problem, because a problem that comes and goes is a common reason for one.
type Mutes []mute

type mute struct {
	problem.Key
	Until time.Time `json:"until"`
	// Severity and Extent are those of the problem when it was muted.
	Severity problem.Severity `json:"severity"`
	Extent   int              `json:"extent"`
}

type mutesRecord struct {
	Format int   `json:"format"`
	Mutes  Mutes `json:"mutes"`
}

func decodeMutes(r backend.Record) (Mutes, error) {
	var stored mutesRecord
	if err := decode(r, &stored, &stored.Format); err != nil {
		return nil, err
	}
	return stored.Mutes, nil
}

// states returns for each key the mute that would cover exactly the present problems with that key.
func states(all []problem.Problem) map[problem.Key]mute {
	found := map[problem.Key]mute{}
	for _, p := range all {
		m := found[p.Key()]
		m.Key, m.Extent = p.Key(), m.Extent+p.Facts.Copysets+p.Facts.Volumes+p.Facts.UsedPercent
		if p.Severity.Compare(m.Severity) > 0 {
			m.Severity = p.Severity
		}
		found[p.Key()] = m
	}
	return found
}

// apply sets MutedUntil, and moves the muted problems to the end. The result is not nil.
func (mutes Mutes) apply(all []problem.Problem, now time.Time) []problem.Problem {
	loud, muted, present := []problem.Problem{}, []problem.Problem(nil), states(all)
	for _, p := range all {
		is := present[p.Key()]
		i := slices.IndexFunc(mutes, func(m mute) bool {
			// A clock that was far ahead must not mute a problem for years.
			lasts := now.Before(m.Until) && m.Until.Sub(now) <= longestMute+time.Hour
			return m.Key == is.Key && lasts && is.Severity.Compare(m.Severity) <= 0 && is.Extent <= m.Extent
		})
		p.MutedUntil = ""
		if i < 0 {
			loud = append(loud, p)
		} else {
			p.MutedUntil = mutes[i].Until.UTC().Format(time.RFC3339)
			muted = append(muted, p)
		}
	}
	return append(loud, muted...)
}

// Mute silences those of the present problems that have a kind and, unless it is "", a subject: its name, its machine or
// its disk. A duration of 0 ends their mutes instead, also of problems that are over. It returns the problems that match.
func Mute(ctx context.Context, store backend.RecordStore, present []problem.Problem, kind problem.Kind, subject string, lasts time.Duration, now time.Time) ([]problem.Problem, error) {
	if lasts < 0 || lasts > longestMute {
		return nil, fmt.Errorf("%w: --for %v: give a duration of at most %v", backend.ErrInvalid, lasts, longestMute)
	}
	chosen := slices.DeleteFunc(slices.Clone(present), func(p problem.Problem) bool {
		return p.Kind != kind || subject != "" && !isCalled(p.Subject, subject)
	})
	if len(chosen) == 0 && (lasts > 0 || !slices.Contains(problem.Kinds(), kind)) {
		return nil, notPresent(present, kind, subject)
	}
	// Problems with one key, such as those of different copysets, have one mute. It must cover all of them to hold.
	added := states(chosen)
	chosen = slices.DeleteFunc(slices.Clone(present), func(p problem.Problem) bool { return added[p.Key()].Kind == "" })
	added = states(chosen)
	var next Mutes
	_, err := records.Edit(ctx, store, mutesKey, backend.ErrBusy, func(old backend.Record) (data []byte, err error) {
		if next, err = decodeMutes(old); err != nil {
			return nil, err
		}
		next = slices.DeleteFunc(next, func(m mute) bool {
			_, replaced := added[m.Key]
			return replaced || !now.Before(m.Until) || lasts == 0 && m.Kind == kind && (subject == "" || subject == m.Name)
		})
		for _, m := range added {
			m.Until = now.Add(lasts).UTC().Truncate(time.Second)
			if lasts > 0 {
				next = append(next, m)
			}
		}
		if len(next) > maxMutes {
			return nil, fmt.Errorf("%w: at most %d problems can be muted at a time: name a subject, or end other mutes with `curve-nbd health unmute`", backend.ErrInvalid, maxMutes)
		}
		return json.Marshal(mutesRecord{format, next})
	})
	return next.apply(chosen, now), err
}

// isCalled reports whether a name is that of a subject, of its machine, of its disk, or of one of its copysets.
func isCalled(s problem.Subject, name string) bool {
	if number, err := strconv.Atoi(name); err == nil && s.Type == problem.Copysets {
		return slices.ContainsFunc(strings.Split(s.Name, ","), func(span string) bool {
			var first, last int
			n, _ := fmt.Sscanf(span, "%d-%d", &first, &last)
			return n > 0 && first <= number && number <= max(first, last)
		})
	}
	return name == s.Name || name == s.Machine || path.Clean(name) == s.Disk
}

// notPresent returns the error for a problem that does not exist, with the ones that do.
func notPresent(present []problem.Problem, kind problem.Kind, subject string) error {
	var names []string
	for _, p := range present {
		if name := fmt.Sprintf("%s %s", p.Kind, p.Subject.Name); !slices.Contains(names, name) && len(names) < 10 {
			names = append(names, name)
		}
	}
	known := "nothing is wrong now"
	if len(names) > 0 {
		known = "the problems now are: " + strings.Join(names, ", ")
	}
	if !slices.Contains(problem.Kinds(), kind) {
		return fmt.Errorf("%w: %.60q is no kind of problem; %s", backend.ErrInvalid, kind, known)
	}
	return fmt.Errorf("%w: only a problem that exists can be muted, and there is no %.200q; %s", backend.ErrNotFound, strings.TrimSpace(string(kind)+" "+subject), known)
}

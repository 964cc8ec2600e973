package events

import (
	"path"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// Events name a volume as it was called at the time, and a name may pass from one volume to another. To find the events
// of one volume, a reader replays the creations, renames, removals and recoveries in the log, which gives each name's
// holder at each event. So events need no volume ID.
//
// A volume that another program creates under a used name has no event of its creation, and is mistaken for the last
// holder of that name.

// These are the Actions that take a name from a volume, or give it one.
const (
	VolumeRemoved   = "volume rm"
	VolumePurged    = "volume purge"
	volumeRenamed   = "volume rename"
	volumeRecovered = "volume recover"
)

// creations are the Actions that make a volume. An import and a restore may also go on with one that exists.
var creations = []string{"volume create", "volume clone", "volume import", "backup restore"}

// lineage is one volume, with each name that it has had.
type lineage struct {
	// id is 0 if no event has it.
	id    backend.VolumeID
	spans []*nameSpan
}

// nameSpan is the range of event IDs in which a name means one volume. It lasts until another volume takes the name, so
// it includes what follows a removal, such as the end of a task. until is 0 for the last span of a name.
type nameSpan struct {
	of          *lineage
	name        string
	from, until uint64
	// vacated says that the volume was renamed or removed.
	vacated bool
}

// lastSpans has the last span of each name.
type lastSpans map[string]*nameSpan

// last returns the last span of a name. If no event has assigned the name, it belongs to a volume that is older than
// the log.
func (all lastSpans) last(name string) *nameSpan {
	if all[name] == nil {
		all.give(name, new(lineage), 0)
	}
	return all[name]
}

func (all lastSpans) give(name string, to *lineage, from uint64) {
	if before := all[name]; before != nil {
		before.until = from
	}
	all[name] = &nameSpan{of: to, name: name, from: from}
	to.spans = append(to.spans, all[name])
}

// lineageOf returns the volume that has a name, or that had it last.
func (l Log) lineageOf(volume string) *lineage {
	names, removed := lastSpans{}, map[backend.VolumeID]*lineage{}
	for _, e := range l {
		name := unrooted(e.Subject)
		switch {
		case e.Action == VolumeRemoved:
			t := names.last(name)
			t.vacated, t.of.id = true, e.VolumeID
			removed[e.VolumeID] = t.of
		case e.Action == volumeRenamed:
			t := names.last(name)
			t.vacated = true
			names.give(unrooted(strings.TrimPrefix(e.Detail, "new name ")), t.of, e.ID)
		case e.Action == volumeRecovered && e.VolumeID != 0 && removed[e.VolumeID] != nil:
			names.give(name, removed[e.VolumeID], e.ID)
		case e.Action == volumeRecovered:
			names.give(name, names.last(name).of, e.ID)
		case slices.Contains(creations, e.Action):
			if t := names[name]; t != nil && (t.vacated || e.isOfAnother(t.of)) {
				names.give(name, &lineage{id: e.VolumeID}, e.ID)
			} else if e.VolumeID != 0 {
				names.last(name).of.id = e.VolumeID
			}
		}
	}
	return names.last(unrooted(volume)).of
}

func unrooted(name string) string { return strings.TrimPrefix(name, "/") }

func (e *Event) isOfAnother(v *lineage) bool {
	return e.VolumeID != 0 && v.id != 0 && e.VolumeID != v.id
}

// has reports whether the volume is the subject, the source or the result of an event.
func (v *lineage) has(e *Event) bool {
	if e.Action == VolumePurged && e.VolumeID != 0 && v.id != 0 { // Another volume may have its name by then.
		return e.VolumeID == v.id
	}
	return slices.ContainsFunc(v.spans, func(t *nameSpan) bool {
		return e.ID >= t.from && (t.until == 0 || e.ID < t.until) && e.concerns(t.name)
	})
}

func (e *Event) concerns(volume string) bool {
	names := func(text string) bool {
		rest, ok := strings.CutPrefix(unrooted(text), volume)
		return ok && (rest == "" || strings.ContainsAny(rest[:1], "@ ,"))
	}
	for _, label := range []string{"new name ", "source ", "unit "} {
		if _, rest, ok := strings.Cut(e.Detail, label); ok && names(rest) {
			return true
		}
	}
	return names(e.Subject) || e.Action == "backup rm" && path.Dir(e.Subject) == volume || strings.HasSuffix(e.Subject, " as "+volume)
}

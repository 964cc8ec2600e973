package gateway

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend/attach"
)

// IsLost reports whether all requests of the handle fail, because another gateway has taken its volume or the volume is
// gone.
func (h *Handle) IsLost() bool { return h.attachment.State().Final() }

func (g *Gateway) endedAttachments() []*attachment {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Collect(maps.Keys(g.ended))
}

// lostExports describes the clients that are still connected although their state is final. They get a row of their own
// for each export, because new clients of the same volume work normally.
func (g *Gateway) lostExports() (all []ExportStatus) {
	byExport := map[*export][]*attachment{}
	for _, a := range g.endedAttachments() {
		byExport[a.export] = append(byExport[a.export], a)
	}
	for e, ended := range byExport {
		last, _ := ended[0].open()
		s := e.counted(g.clients.which(func(c *client) bool { return slices.Contains(ended, c.handle.attachment) }))
		e.mu.Lock()
		s.Epoch, s.Lost = last.Epoch(), e.whyLostLocked(ended)
		s.Migrated = e.missing == nil && slices.ContainsFunc(ended, func(a *attachment) bool { return a.Migrates }) &&
			!slices.ContainsFunc(ended, func(a *attachment) bool { return a.missed.Load() })
		e.mu.Unlock()
		all = append(all, s)
	}
	return all
}

// whyLostLocked tells operators why the requests of some of the export's clients fail, and names those clients.
func (e *export) whyLostLocked(failing []*attachment) string {
	why := "another writer has taken the volume over, or had it first; what the fenced clients here ask of it fails"
	switch {
	case e.gateway.isSnapshot(e.name):
		why = "the snapshot was removed; what its clients ask of it fails"
	case errors.Is(e.missing, attach.ErrReplaced):
		why = "another volume has its name now; what older clients ask of it fails"
	case e.missing != nil:
		why = "the volume was renamed, removed or purged, or given up with a restore of the metadata; what its clients ask of it fails"
	case e.gateway.isOther(e.owner):
		why = fmt.Sprintf("gateway %q has taken the volume over; what older clients here ask of it fails", e.owner)
	}
	var names []string
	for _, a := range failing {
		names = append(names, strings.TrimSpace(string(a.Kind)+" "+a.Client))
	}
	slices.Sort(names)
	return fmt.Sprintf("%s: stop them (%s); `volume disconnect %s` cuts off all its clients here",
		why, strings.Join(slices.Compact(names), ", "), e.name)
}

package top

import (
	"cmp"
	"fmt"
	"strings"

	tea "charm.land/bubbletea/v2"
	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

const keys = "tab volumes/gateways/chunkservers  ←→ sort  r reverse  ↑↓ scroll  q quit"

func (m *model) View() tea.View {
	l, err := m.list()
	head := text.WrapSoft(plain.Name(m.state()), m.width) + "\n"
	if m.overview.err == nil {
		head += text.WrapSoft(plain.Name(m.total(err)), m.width) + "\n"
	}
	by := m.sortBy[m.tab]
	l.sort(by, m.reverse)
	l.titles[by] += "*"
	room := max(m.height-strings.Count(head, "\n")-3, 1) // less a gap, the titles and the keys
	m.scroll = min(m.scroll, max(len(l.rows)-room, 0))
	l.rows = l.rows[m.scroll:min(m.scroll+room, len(l.rows))]
	for _, row := range l.rows {
		row[0].text = text.Snip(row[0].text, max(m.width-66, 16), "…")
	}
	v := tea.NewView(head + "\n" + render.Draw(l, 0) + strings.Repeat("\n", room-len(l.rows)+1) + keys)
	v.AltScreen = true
	return v
}

func (m *model) state() string {
	o := m.overview.view
	switch {
	case m.overview.err != nil:
		return "Trying again: " + m.overview.err.Error()
	case o.StaleSeconds > 0:
		return fmt.Sprintf("%s (Some figures are %d s old.)", o.Summary, o.StaleSeconds)
	}
	return cmp.Or(o.Summary, "Asking the gateway…")
}

// total sums up the load, or says why the list is empty.
func (m *model) total(err error) string {
	if err != nil {
		return err.Error()
	}
	t := m.loads.view.Total
	line := fmt.Sprintf("%.0f IOPS, %s/s, p99 %.2f ms, %d of %d volumes open", t.ReadIOPS+t.WriteIOPS,
		plain.Size(int64(t.ReadBytes+t.WriteBytes)), t.P99*1000, len(m.loads.view.Volumes), m.overview.view.Volumes)
	if m.loads.view.Partial {
		line += "; " + Partial
	}
	return line
}

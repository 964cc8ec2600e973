// Package top draws the load of volumes, gateways and chunkservers on a terminal.
package top

import (
	"context"
	"errors"
	"io"
	"time"

	tea "charm.land/bubbletea/v2"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/admin"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/operate/topology"
)

const (
	refresh     = time.Second / 2
	callTimeout = 3 * time.Second
)

// The tabs.
const (
	volumeTab = iota
	gatewayTab
	serverTab
	tabs
)

// Run draws on a terminal until the user quits.
func Run(ctx context.Context, gw admin.Gateway, terminal io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	gw.Timeout = min(gw.Timeout, callTimeout)
	m := &model{sortBy: [tabs]int{queueColumn, queueColumn, iopsColumn}}
	p := tea.NewProgram(m, tea.WithContext(ctx), tea.WithOutput(terminal))
	go poll[monitor.Overview](ctx, gw, "overview", p)
	go poll[monitor.IOStat](ctx, gw, "iostat", p)
	go poll[topology.Status](ctx, gw, "cluster", p)
	if _, err := p.Run(); !errors.Is(err, tea.ErrInterrupted) {
		return err
	}
	return nil
}

type answer[T any] struct {
	view T
	err  error
}

// poll reads one view, so that a slow one does not hold up the others.
func poll[T any](ctx context.Context, gw admin.Gateway, name string, p *tea.Program) {
	for ctx.Err() == nil {
		var a answer[T]
		a.err = gw.View(ctx, name, nil, &a.view)
		p.Send(a)
		waits.Sleep(ctx, refresh)
	}
}

type model struct {
	overview answer[monitor.Overview]
	loads    answer[monitor.IOStat]
	cluster  answer[topology.Status]

	width, height int
	tab, scroll   int
	sortBy        [tabs]int
	reverse       bool
}

func (m *model) Init() tea.Cmd { return nil }

func (m *model) Update(msg tea.Msg) (tea.Model, tea.Cmd) {
	switch msg := msg.(type) {
	case answer[monitor.Overview]:
		m.overview = msg
	case answer[monitor.IOStat]:
		m.loads = msg
	case answer[topology.Status]:
		m.cluster = msg
	case tea.WindowSizeMsg:
		m.width, m.height = msg.Width, msg.Height
	case tea.KeyPressMsg:
		return m, m.press(msg.String())
	}
	return m, nil
}

func (m *model) press(key string) tea.Cmd {
	l, _ := m.list()
	switch key {
	case "q", "esc", "ctrl+c":
		return tea.Quit
	case "tab":
		m.tab, m.scroll = (m.tab+1)%tabs, 0
	case "left":
		m.sortBy[m.tab] = max(m.sortBy[m.tab]-1, 0)
	case "right":
		m.sortBy[m.tab] = min(m.sortBy[m.tab]+1, len(l.titles)-1)
	case "r":
		m.reverse = !m.reverse
	case "up":
		m.scroll = max(m.scroll-1, 0)
	case "down":
		m.scroll++
	}
	return nil
}

func (m *model) list() (List, error) {
	switch m.tab {
	case volumeTab:
		return Loads("volume", m.loads.view.Volumes), m.loads.err
	case gatewayTab:
		return Loads("gateway", m.loads.view.Gateways), m.loads.err
	}
	return chunkservers(m.cluster.view.Chunkservers), m.cluster.err
}

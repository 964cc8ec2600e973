package top

import (
	"cmp"
	"slices"
	"strconv"

	"github.com/jedib0t/go-pretty/v6/table"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/monitor"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// Partial explains the field of that name in an iostat view.
const Partial = "no MDS has told the load of the other gateways"

// List is a table that can be sorted. Its first column has names.
type List struct {
	titles []string
	rows   [][]cell
}

// cell sorts by its value, the largest first, and then by its text.
type cell struct {
	text  string
	value float64
}

func word(text string) cell { return cell{text: cmp.Or(plain.Name(text), "-")} }
func size(n int64) cell     { return cell{plain.Size(n), float64(n)} }

func number[T int | float32 | float64](n T, decimals int) cell {
	return cell{strconv.FormatFloat(float64(n), 'f', decimals, 64), float64(n)}
}

// The columns by which the lists are sorted at first.
const (
	queueColumn = 1
	iopsColumn  = 2
)

// Loads lists volumes or gateways.
func Loads(kind string, loads []monitor.NamedLoad) List {
	l := List{titles: []string{kind, "queue", "limit", "r/s", "w/s", "read/s", "write/s", "p99-ms", "clients"}}
	uses := map[string]int{}
	for _, v := range loads {
		uses[v.Name]++
	}
	for _, v := range loads {
		name, limit := v.Name, word("")
		if uses[name] > 1 { // Gateways of one machine have the same host name.
			name = cmp.Or(v.Owner, name)
		}
		if v.Stalled {
			limit = cell{"stalled", 2}
		} else if v.Throttled {
			limit = cell{"throttled", 1}
		}
		l.rows = append(l.rows, []cell{
			word(name), number(v.Queue, 1), limit, number(v.ReadIOPS, 0), number(v.WriteIOPS, 0),
			size(int64(v.ReadBytes)), size(int64(v.WriteBytes)), number(v.P99*1000, 2), number(v.Clients, 0),
		})
	}
	return l
}

func chunkservers(servers []topology.Chunkserver) List {
	l := List{titles: []string{"chunkserver", "state", "iops", "leaders", "copysets", "used", "free", "zone"}}
	for _, s := range servers {
		if s.State == string(backend.ServerOnline) && (s.Late || s.Silent) {
			s.State = "silent"
		}
		l.rows = append(l.rows, []cell{
			word(s.ID), word(s.State), number(s.IOPS, 0), number(s.Leaders, 0), number(s.Copysets, 0),
			size(s.UsedBytes), size(s.FreeBytes), word(s.Zone),
		})
	}
	return l
}

func (l List) sort(by int, reverse bool) {
	slices.SortFunc(l.rows, func(a, b []cell) int {
		if reverse {
			a, b = b, a
		}
		return cmp.Or(cmp.Compare(b[by].value, a[by].value), cmp.Compare(a[by].text, b[by].text), cmp.Compare(a[0].text, b[0].text))
	})
}

// Table makes a List a result of package render.
func (l List) Table(t table.Writer) {
	var header table.Row
	for _, title := range l.titles {
		header = append(header, title)
	}
	t.AppendHeader(header)
	for _, cells := range l.rows {
		var row table.Row
		for _, c := range cells {
			row = append(row, c.text)
		}
		t.AppendRow(row)
	}
}

package main

import (
	"html/template"
	"math"
	"os"
	"slices"
)

// The chart has a bar for each workload: our IOPS divided by those of the fastest peer. The axis is logarithmic, so
// half as fast and twice as fast are bars of the same length.
const (
	chartOrigin    = 420 // x of the ratio 1
	chartPerOctave = 90
	chartRow       = 16
)

var chartTemplate = template.Must(template.New("chart").Parse(`<svg xmlns="http://www.w3.org/2000/svg" width="960" height="{{.Height}}" font-family="sans-serif" font-size="12">
<rect width="100%" height="100%" fill="white"/>
<text x="10" y="20" font-size="14">Speed of curve-nbd, as a multiple of the fastest peer in each row</text>
{{range .Titles}}<text x="10" y="{{.Y}}" font-weight="bold">{{.Label}}</text>
{{end}}{{range .Bars}}<text x="20" y="{{.Y}}">{{.Label}}</text><rect x="{{.X}}" y="{{.Y}}" transform="translate(0,-10)" width="{{.Width}}" height="12" fill="{{.Color}}"/><text x="{{.End}}" y="{{.Y}}" dx="4">{{printf "%.2fx" .Ratio}} {{.Peer}}</text>
{{end}}<line x1="{{.Origin}}" x2="{{.Origin}}" y1="36" y2="{{.Height}}" stroke="#555"/>
</svg>
`))

// chartLine is the title of a set, or the bar of a workload.
type chartLine struct {
	Label, Peer, Color string
	Ratio              float64
	Y, X, Width, End   int
}

// writeChart draws the comparisons as an SVG file.
func writeChart(path string, comparisons []*results) error {
	var titles, bars []chartLine
	y := 2 * chartRow
	for _, r := range comparisons {
		if len(r.peers()) == 0 {
			continue
		}
		y += chartRow * 3 / 2
		titles = append(titles, chartLine{Label: r.servers[0].name, Y: y})
		for _, workload := range r.names {
			y += chartRow
			bars = append(bars, r.bar(workload, y))
		}
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return chartTemplate.Execute(f, map[string]any{"Titles": titles, "Bars": bars, "Origin": chartOrigin, "Height": y + chartRow})
}

// peers returns the servers that are not builds of ours.
func (r *results) peers() []*server {
	return slices.DeleteFunc(slices.Clone(r.servers[1:]), func(s *server) bool { return s.old })
}

func (r *results) bar(workload string, y int) chartLine {
	rate := func(s *server) float64 { return median(r.runs[workload][s.name], iops) }
	peer := slices.MaxFunc(r.peers(), func(a, b *server) int { return int(rate(a) - rate(b)) })
	speed := ratioOf(r.runs[workload][r.servers[0].name], r.runs[workload][peer.name], iops)
	bar := chartLine{Label: workload, Peer: peer.name, Ratio: speed.median, Y: y, Color: "#2a7ab0"}
	length := int(chartPerOctave * math.Log2(bar.Ratio))
	bar.X, bar.Width, bar.End = chartOrigin+min(length, 0), max(length, -length), chartOrigin+max(length, 0)
	if length < 0 {
		bar.Color = "#d9822b"
	}
	return bar
}

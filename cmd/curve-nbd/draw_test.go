package main

import (
	"strings"
	"testing"

	"github.com/jedib0t/go-pretty/v6/text"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// longestName has as many bytes as a volume's name may have; no other text here has a Q.
var longestName = strings.Repeat("Q", 255)

func longNamed() map[string]render.Result {
	v := sampleVolume()
	v.Name = longestName
	v.Owner = "gateway storage-17.example.org /run/curve-nbd/control.sock"
	info := backend.VolumeInfo{Name: "pg-data", Size: 10 << 30, State: backend.VolumeActive}
	device := &controlpb.Device{Pid: 123456, Volume: longestName, Path: "/dev/nbd0", State: "attached", Connections: 4}
	return map[string]render.Result{
		"volume info":     viewOf(v),
		"volume list":     volumeList(api.VolumesOf([]backend.VolumeInfo{info, v})),
		"volume recycled": recycledList(api.VolumesOf([]backend.VolumeInfo{v})),
		"volume du":       usageView{Name: longestName, SizeBytes: 10 << 30},
		"status":          statusViewOf(gateway.Status{Exports: []gateway.ExportStatus{{Name: longestName, ReadBytes: 123456789012}}}, nil),
		"list-mapped":     mappedList{api.DeviceOf(device)},
		"lun list":        unitList{{Target: "iqn.2026-11.io.curve:vm1", Volume: longestName, SizeBytes: 10 << 30}},
		"sessions":        sessionList{{Target: "iqn.2026-11.io.curve:vm1", Initiator: longestName, Address: "[fe80::1]:40001"}},
		"health":          judged(true, gateway.Status{Exports: []gateway.ExportStatus{{Name: longestName, Lost: "opened elsewhere"}}}, 1),
	}
}

func TestTablesFitTheTerminalAndLoseNothing(t *testing.T) {
	all := longNamed()
	for name, r := range goldenResults() {
		all["usual "+name] = r
	}
	for name, r := range all {
		for _, columns := range []int{80, 132, 40} {
			drawn := render.Draw(r, columns)
			for _, line := range strings.Split(drawn, "\n") {
				if width := text.StringWidth(line); width > columns {
					t.Errorf("%s: a line of %d columns for %d:\n%s", name, width, columns, drawn)
					break
				}
			}
			// A heading is repeated where a table is drawn as a list.
			letters := func(s string) int {
				return strings.Count(s, "Q") - strings.Count(s, "Queued") - strings.Count(s, "QUEUED")
			}
			if got, want := letters(drawn), letters(render.Draw(r, 0)); got != want {
				t.Errorf("%s: %d letters of the name are left of %d:\n%s", name, got, want, drawn)
			}
		}
	}
}

// What a program reads has its line whole.
func TestTablesForProgramsAreNotBroken(t *testing.T) {
	for name, r := range longNamed() {
		var out strings.Builder
		if err := render.Write(&out, "table", r); err != nil || !strings.Contains(out.String(), longestName) {
			t.Errorf("%s: %v: the name is broken:\n%s", name, err, &out)
		}
	}
}

package main

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/goccy/go-yaml"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
)

var updateGolden = flag.Bool("update", false, "rewrite testdata/golden with what the code prints now; review the diff")

// sampleVolume has every field set.
func sampleVolume() backend.VolumeInfo {
	return backend.VolumeInfo{
		ID: 7, Name: "team/pg-data", Size: 10 << 30,
		Geometry:  backend.Geometry{BlockSize: 4096, ChunkSize: 16 << 20, SegmentSize: 1 << 30, StripeUnit: 64 << 10, StripeCount: 4},
		QoS:       backend.QoS{IOPS: 5000, IOPSBurst: 6000, BPS: 200 << 20, BPSBurst: 400 << 20},
		State:     backend.VolumeRecycled,
		Epoch:     3,
		Owner:     "gateway a pid 12",
		CreatedAt: time.Date(2026, 1, 2, 3, 4, 5, 6, time.FixedZone("east", 3600)),
		// A day later.
		RecycledAt: time.Date(2026, 1, 3, 3, 4, 5, 6, time.UTC),
	}
}

// statusViewOf is what `status` shows of a gateway.
func statusViewOf(s gateway.Status, targets []*controlpb.Target) statusView {
	return statusView(api.StatusOf(control.StatusOf(s), targets))
}

// judged is what `health` shows of a gateway.
func judged(serving bool, s gateway.Status, stallAfter time.Duration) healthView {
	return healthView(api.HealthOf(api.StatusOf(control.StatusOf(s), nil), serving, stallAfter))
}

func troubledStatus() gateway.Status {
	const readOnly = "the file system of /data is read-only"
	began, failed := time.Unix(1700000000, 0), time.Unix(1700000001, 0).UTC()
	errs := problem.New(problem.VolumeErrors, problem.Volume.Named("pg"), "requests of volume pg fail: input/output error").From(failed)
	errs.Facts.Requests = 1273
	return gateway.Status{
		Version: "v1.2.3", PID: 42, StartedAt: began, DataDir: "/data", ReadOnly: true,
		Troubles: []gateway.Trouble{
			{What: readOnly, Since: began, Problem: backend.Trouble{What: readOnly, Since: began}.AsProblem()},
			{Volume: "pg", What: "input/output error", Requests: 1273, Since: failed, Problem: errs},
		},
	}
}

func goldenResults() map[string]render.Result {
	allocated := int64(123 << 20)
	info := viewOf(sampleVolume())
	info.AllocatedBytes = &allocated
	bare := viewOf(backend.VolumeInfo{ID: 1, Name: "v", Size: 4096, Geometry: backend.DefaultGeometry(), State: backend.VolumeActive})
	results := map[string]render.Result{
		"volume-info":     info,
		"volume-list":     volumeList(api.VolumesOf([]backend.VolumeInfo{sampleVolume()})),
		"volume-plain":    bare,
		"volume-recycled": recycledList(api.VolumesOf([]backend.VolumeInfo{sampleVolume()})),
		"volume-none":     volumeList(api.VolumesOf(nil)),
		"volume-du":       usageView{Name: "pg", SizeBytes: 10 << 30, AllocatedBytes: 5 << 20},
		"status": statusViewOf(gateway.Status{
			Version: "v1.2.3", PID: 42, StartedAt: time.Unix(1700000000, 0), DataDir: "/data",
			Listeners: []string{"control unix:/c", "nbd tcp:127.0.0.1:10809"}, InFlightRequests: 3, InFlightBytes: 12288, BufferBytes: 1 << 20,
			Exports: []gateway.ExportStatus{{
				Name: "pg", SizeBytes: 1 << 30, Epoch: 2, Connections: 4, Queued: 3, OldestQueued: 1500 * time.Millisecond,
				Reads: 5, ReadBytes: 20480, Writes: 6, WriteBytes: 24576, Errors: 1,
			}},
		}, []*controlpb.Target{goldenTarget()}),
		"status-stall": statusViewOf(gateway.Status{
			Version: "v1.2.3", PID: 42, StartedAt: time.Unix(1700000000, 0),
			Exports: []gateway.ExportStatus{{
				Name: "pg", SizeBytes: 1 << 30, Lost: "volume was opened elsewhere",
				Stalls: []gateway.Stall{{Copyset: 3, Since: time.Unix(1700000001, 0), Waiting: 2, For: "a leader", Leader: 1, Term: 4}},
			}},
		}, nil),
		"status-standby": statusViewOf(gateway.Status{
			Version: "v1.2.3", PID: 42, StartedAt: time.Unix(1700000000, 0),
			Exports: []gateway.ExportStatus{{Name: "vm1", Standby: true, Owner: "gateway host-a pid 7"}, {Name: "vm2", Standby: true}},
		}, nil),
		"clients": clientList(api.ClientsOf([]*controlpb.Client{
			{Address: "192.168.100.200:40000", Uid: -1, Id: 3, SinceNs: 1700000000e9, ActiveNs: 1700009000e9,
				InFlight: 128, Reads: 5, ReadBytes: 1023 << 20, Writes: 6, WriteBytes: 1023 << 20},
			{Address: "pid:4711", Pid: 4711, Id: 14, SinceNs: 1700008000e9, ActiveNs: 1700008999e9},
			{Address: "kernel", Uid: -1, Kernel: true, Id: 115, SinceNs: 1600000000e9, ActiveNs: 1600000000e9},
		}, time.Unix(1700009001, 0))),
		"status-trouble": statusViewOf(troubledStatus(), nil),
		"health-trouble": judged(true, troubledStatus(), time.Second),
		"status-idle":    statusViewOf(gateway.Status{Version: "v1.2.3", PID: 42, StartedAt: time.Unix(1700000000, 0)}, nil),
		"health":         judged(false, gateway.Status{Exports: []gateway.ExportStatus{{Name: "pg", Queued: 2, OldestQueued: time.Minute}}}, time.Second),
		"health-stall": judged(true, gateway.Status{Exports: []gateway.ExportStatus{{
			Name: "pg", Queued: 2, OldestQueued: time.Minute,
			Stalls: []gateway.Stall{{Copyset: 3, Since: time.Unix(1700000001, 0), Waiting: 2, For: "a leader"}},
		}}}, time.Second),
		"bench": benchRows{{
			Backend: "memory", Op: "read", BlockSize: 4096, Depth: 32, Seconds: 2, Requests: 1000, Inline: 900, IOPS: 500, BytesPerSecond: 2048000,
			P50: 1000, P95: 2000, P99: 3000, P999: 4000000, Max: 5000000000, CPUPerIO: 800.5, AllocsPerIO: 0.25,
		}},
		"permissions": permissionList{{Volume: "db/", Client: "vm1"}, {Volume: "/", Client: "backup", ReadOnly: true}},
		"cert-list": certificateList{
			{Name: "vm1", Role: "client", Serial: "7d5b0c4ab9d94bd3a9e3dd4ce3d0e7f1", ExpiresAt: "2036-12-21T10:00:00Z"},
			{Name: "cs2", Role: "chunkserver", Serial: "1f", ExpiresAt: "2027-12-21T10:00:00Z", Revoked: true},
		},
		"version": versionView{Version: "v1.2.3", Commit: "abc", Modified: true, Time: "2026-01-02T03:04:05Z", Go: "go1.26", Platform: "linux/amd64"},
	}
	maps.Copy(results, goldenTargets())
	maps.Copy(results, goldenClusters())
	return results
}

// Scripts depend on the JSON, people on the table.
func TestOutputIsFrozen(t *testing.T) {
	for name, r := range goldenResults() {
		for format, ext := range map[string]string{"json": ".json", "table": ".txt"} {
			t.Run(name+ext, func(t *testing.T) {
				var out bytes.Buffer
				if err := render.Write(&out, format, r); err != nil {
					t.Fatal(err)
				}
				path := filepath.Join("testdata", "golden", name+ext)
				if *updateGolden {
					if err := os.WriteFile(path, out.Bytes(), 0o644); err != nil {
						t.Fatal(err)
					}
				}
				want, err := os.ReadFile(path)
				if err != nil {
					t.Fatal(err)
				}
				if !bytes.Equal(out.Bytes(), want) {
					t.Errorf("got\n%s\nwant\n%s", out.Bytes(), want)
				}
			})
		}
	}
}

func TestYAMLSaysWhatJSONSays(t *testing.T) {
	for name, r := range goldenResults() {
		t.Run(name, func(t *testing.T) {
			var asJSON, asYAML bytes.Buffer
			if err := render.Write(&asJSON, "json", r); err != nil {
				t.Fatal(err)
			}
			if err := render.Write(&asYAML, "yaml", r); err != nil {
				t.Fatal(err)
			}
			back, err := yaml.YAMLToJSON(asYAML.Bytes())
			if err != nil {
				t.Fatalf("%v in %s", err, asYAML.Bytes())
			}
			var a, b any
			if err := json.Unmarshal(asJSON.Bytes(), &a); err != nil {
				t.Fatal(err)
			}
			if err := json.Unmarshal(back, &b); err != nil {
				t.Fatal(err)
			}
			x, _ := json.Marshal(a)
			y, _ := json.Marshal(b)
			if !bytes.Equal(x, y) {
				t.Errorf("JSON %s\nYAML %s", x, y)
			}
		})
	}
}

// A volume may have a name that YAML would take for something else.
func TestYAMLKeepsTextAndNumbersApart(t *testing.T) {
	for _, name := range []string{"1e3", "0x10", "007", "1.5", "null", "true", "yes", "-", ".", "~", "pg-data", "2026-01-02", "-.inf", "1_000"} {
		var out bytes.Buffer
		if err := render.Write(&out, "yaml", usageView{Name: name, SizeBytes: 1<<60 - 1}); err != nil {
			t.Fatal(err)
		}
		var back map[string]any
		if err := yaml.Unmarshal(out.Bytes(), &back); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if back["name"] != name || fmt.Sprint(back["size_bytes"]) != "1152921504606846975" {
			t.Errorf("%s became %v in %s", name, back, out.Bytes())
		}
	}
}

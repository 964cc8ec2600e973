package main

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/topology"
)

// goldenCluster is what the golden file of that name says: package topology tests how a
// status comes about, and here it is only shown.
func goldenCluster(name string) (s topology.Status) {
	b, err := os.ReadFile(filepath.Join("testdata", "golden", name+".json"))
	if err = errors.Join(err, json.Unmarshal(b, &s)); err != nil {
		panic(err)
	}
	return s
}

func goldenClusters() map[string]render.Result {
	healthy := goldenCluster("cluster")
	return map[string]render.Result{
		"cluster":        clusterStatus(healthy),
		"cluster-down":   clusterStatus(goldenCluster("cluster-down")),
		"cluster-remote": clusterStatus(goldenCluster("cluster-remote")),
		"copyset-list":   copysetList(healthy.Copysets),
		"chunkservers":   chunkserverList(healthy.Chunkservers),
	}
}

func TestChunkserverNames(t *testing.T) {
	for _, c := range []struct {
		text string
		want backend.ServerID
	}{
		{"cs2", 2}, {"2", 2}, {"cs10", 10}, {"4294967295", 4294967295},
		{"", 0}, {"cs", 0}, {"cs0", 0}, {"0", 0}, {"cs-1", 0}, {"mds1", 0}, {"cs2x", 0}, {"2 ", 0}, {"cs02", 0}, {"+2", 0}, {"4294967296", 0},
	} {
		got, err := parseServer("--to", c.text)
		if got != c.want || (err != nil) != (c.want == 0) || err != nil && !errors.Is(err, plain.ErrUsage) {
			t.Errorf("%q: %d, %v; want %d", c.text, got, err, c.want)
		}
	}
}

package main

import (
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/operate/playground"
)

func TestHintsOfClusterUpQuoteTheDirectory(t *testing.T) {
	t.Chdir(t.TempDir())
	for dir, want := range map[string]string{"./c-1": "./c-1", "my cluster": "'my cluster'", "$c*": "'$c*'", "jo's": `'jo'\''s'`} {
		var hints strings.Builder
		explainCluster(&hints, &playground.Cluster{Dir: dir}, "127.0.0.1:6700")
		if strings.Count(hints.String(), " --dir "+want+"\n") != 3 {
			t.Errorf("want --dir %s in:%s", want, &hints)
		}
	}
}

package embedded_test

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
)

func TestEmbeddedInADirectoryHasItsTraits(t *testing.T) {
	with := func(t *testing.T, test func(*testing.T, backend.Meta, backend.Chunks)) {
		b := openDir(t, t.TempDir(), embedded.Options{})
		test(t, b.Meta(), b.Chunks())
	}
	t.Run("Snapshots", func(t *testing.T) { testkit.TestSnapshots(t, with) })
	t.Run("Layers", func(t *testing.T) { testkit.TestLayers(t, with) })
	t.Run("Clones", func(t *testing.T) { testkit.TestClones(t, with) })
}

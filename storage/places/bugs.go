package places

import (
	"sync/atomic"

	"github.com/opencurve/curve-nbd/internal/planted"
)

// Bug breaks one of the rules of the package comment. Tests plant bugs to show that they find them. Without the
// build tag planted, the compiler removes the faulty branches.
type Bug uint32

// The bugs.
const (
	NoBug Bug = iota
	// PayloadNotSynced breaks rule 1.
	PayloadNotSynced
	// NamedPlaceChanged breaks rule 2.
	NamedPlaceChanged
	// ReleasedBeforeMap, ReleasedBeforeRemoval and ReleasedBeforeRecord break rule 3.
	ReleasedBeforeMap
	ReleasedBeforeRemoval
	ReleasedBeforeRecord
	// MapBeforeHome writes a map before the data that was copied home is durable.
	MapBeforeHome
	// MasksBeforeMap writes the masks before the map that they belong to is durable.
	MasksBeforeMap
)

var bug atomic.Uint32

// Planted says whether a bug is switched on.
func Planted(b Bug) bool { return planted.On && bug.Load() == uint32(b) }

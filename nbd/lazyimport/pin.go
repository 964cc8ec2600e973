package lazyimport

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
)

// A lazy copy between two curve-nbd stores needs a source that stays unchanged. So it reads a pin, which the task
// removes when it is done. The pin of a volume is a snapshot: later writes do not reach the copy, and the MDS refuses
// to remove or rename a volume that has one. The pin of a snapshot is a clone, which keeps the data if the snapshot is
// removed.

// NewPin returns a name for the pin of a volume or a snapshot.
func NewPin(source string) string {
	pin := pairing.NewName(pairing.KindPin, time.Now())
	if volume, _, isSnapshot := backend.SplitSnapshot(source); isSnapshot {
		return fmt.Sprintf("%.200s.%s", volume, pin)
	}
	return source + "@" + pin
}

// unpin removes the source of a finished import if that is a pin. The copy is whole, so a failure is only logged.
func (s *Service) unpin(ctx context.Context, uri string) {
	if t, err := ParseURI(uri); err == nil && pairing.IsPin(t.Export) && t.Network == "unix" && s.Unpin != nil {
		if err := s.Unpin(ctx, t.Address, t.Export); err != nil && !errors.Is(err, backend.ErrNotFound) {
			s.sources.log.Warn("what a lazy copy has read stays at the source: remove it there", "name", t.Export, "error", err)
		}
	}
}

package lazyimport

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// A lazy copy between two stores of this program reads a clone of its source, the pin. The source may then be written, rolled
// back, renamed or purged without harm, however long the task waits. The task removes the pin when it is done.

var pinName = regexp.MustCompile(`\.lazy-copy-[a-z2-7]{12}$`)

// NewPin returns a name for the pin of a volume or a snapshot.
func NewPin(source string) string {
	volume, _, _ := backend.SplitSnapshot(source)
	return fmt.Sprintf("%.200s.lazy-copy-%s", volume, strings.ToLower(rand.Text()[:12]))
}

// IsPin says whether NewPin has made a name.
func IsPin(name string) bool { return pinName.MatchString(name) }

// unpin removes the source of a finished import if that is a pin. The copy is whole, so a failure is only logged.
func (s *Service) unpin(ctx context.Context, uri string) {
	if t, err := ParseURI(uri); err == nil && IsPin(t.Export) && t.Network == "unix" && s.Unpin != nil {
		if err := s.Unpin(ctx, t.Address, t.Export); err != nil && !errors.Is(err, backend.ErrNotFound) {
			s.sources.log.Warn("the clone that a lazy copy has read stays at the source: remove it with `volume rm --purge`", "volume", t.Export, "error", err)
		}
	}
}

package backup

import (
	"testing"

	"github.com/opencurve/curve-nbd/gateway/backup/repository"
)

func TestBackupsInALargePlaceShareAListing(t *testing.T) {
	c := cleanups{places: map[string]*cleanup{}}
	for i, turn := range []struct {
		series string
		due    int
	}{{"a", 1}, {"b", 0}, {"c", 0}, {"d", 3}, {"a", 0}, {"a", 1}} {
		if due := c.add("place", retention{newest: repository.Ref{Series: turn.series}}); len(due) != turn.due {
			t.Errorf("backup %d cleans up %d series, want %d", i, len(due), turn.due)
		}
		c.listed("place", 3*namesPerBackup)
	}
}

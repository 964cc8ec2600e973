package backup

import (
	"context"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// orphanAfter is how long the snapshot of a backup may exist without a task. It is longer than a backup takes to start.
const orphanAfter = 20 * time.Second

// Serve removes orphaned snapshots until ctx ends: those of backups whose task never started because of a crash. It
// returns at once unless the store has backend.Bookmarks, where such a snapshot would keep its volume from having
// another.
func (s *Service) Serve(ctx context.Context) {
	if s.gw.Traits().Bookmarks == nil {
		return
	}
	var before map[backend.VolumeID]bool
	for range waits.NowAndTicks(ctx, orphanAfter) {
		listing, cancel := context.WithTimeout(ctx, orphanAfter/4)
		all, _ := s.gw.History(listing, "") // after an error, the wait begins again
		cancel()
		now := map[backend.VolumeID]bool{}
		for _, v := range all {
			now[v.ID] = s.lacksTask(ctx, v)
			if now[v.ID] && before[v.ID] {
				_, err := s.gw.RemoveSnapshot(ctx, v.Name)
				s.log.Info("removed the snapshot of a backup that has not started", "snapshot", v.Name, "error", err)
			}
		}
		before = now
	}
}

// lacksTask says whether a snapshot has data, and was made for a backup that does not run.
func (s *Service) lacksTask(ctx context.Context, v backend.VolumeInfo) bool {
	_, name, _ := backend.SplitSnapshot(v.Name)
	cut := max(len(name)-len(baseLayout), 0)
	if _, notOurs := time.Parse(baseLayout, name[cut:]); v.Bookmark || notOurs != nil || !strings.HasPrefix(name, pairing.KindBackup+"-") {
		return false
	}
	series, err := s.seriesOf(ctx, v)
	return err == nil && s.tasks.CheckFree(ctx, series+" "+name[:cut]) == nil
}

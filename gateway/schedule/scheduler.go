package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// retryAfter is when a turn is due again that has not succeeded.
	retryAfter = time.Minute
	// longestSleep bounds how late a turn is after the clock was set, or the machine has slept.
	longestSleep = 10 * time.Minute
	// overdueAfter is when the turn of another machine counts as missed.
	overdueAfter = 3 * longestSleep
	// snapshotLayout is the name of a schedule's snapshots, as a layout of package time.
	snapshotLayout = "auto-20060102-150405"
)

// Snapshots is what a Scheduler needs of a gateway.
type Snapshots interface {
	CreateSnapshots(ctx context.Context, names []string) ([]backend.VolumeInfo, error)
	Snapshots(ctx context.Context, volume string) ([]backend.VolumeInfo, error)
	RemoveSnapshot(ctx context.Context, name string) (backend.VolumeInfo, error)
	LockSnapshots(ctx context.Context, names []string, d time.Duration) ([]backend.VolumeInfo, error)
}

// Backups is what a Scheduler needs of the backup service.
type Backups interface {
	// IsLocal says whether only this machine may reach a target. An unknown target is ErrNotFound.
	IsLocal(ctx context.Context, target string) (bool, error)
	// LastScheduled says when a schedule began the newest backup of a volume in a target, by the clock of its
	// gateway. It is zero if there is none.
	LastScheduled(ctx context.Context, volume backend.VolumeInfo, target string) (time.Time, error)
	// StartScheduled starts a task that makes a backup, and then removes those that have expired.
	StartScheduled(ctx context.Context, volume, target string, keep Keep) (task string, err error)
}

// Options of New. Meta, Snapshots, Backups and Logger are needed.
type Options struct {
	Meta      backend.Meta
	Snapshots Snapshots
	Backups   Backups
	// Host names this machine. Group is that of task.Options.
	Host, Group string
	// Now is the time of day; time.Now if it is nil.
	Now    func() time.Time
	Logger *slog.Logger
	// TaskErrors says, by id, why tasks have failed or are tried again.
	TaskErrors func(context.Context) (map[string]string, error)
}

// Scheduler is a gateway's access to the schedules. Methods may be called concurrently.
type Scheduler struct {
	opts Options
	wake chan struct{}
	// follower keeps index up to date.
	follower *records.Follower
	index    *index
	// busy has the targets whose turns are being taken, "" for snapshots. One that hangs delays no other.
	busy  sync.Map
	turns sync.WaitGroup

	mu       sync.Mutex // guards troubles
	troubles map[string]backend.Trouble
}

// New returns a scheduler that takes no turn until Serve.
func New(o Options) *Scheduler {
	if o.Now == nil {
		o.Now = time.Now
	}
	x := newIndex(o.Now, o.Host, o.Group)
	return &Scheduler{opts: o, wake: make(chan struct{}, 1), index: x, follower: records.Follow(records.FeedOf(o.Meta), keyPrefix, x.apply)}
}

// Wake says that records may have changed. Without schedules, the scheduler does not poll.
func (s *Scheduler) Wake() {
	waits.Wake(s.wake)
}

// Serve takes turns until ctx ends.
func (s *Scheduler) Serve(ctx context.Context) {
	defer s.turns.Wait()
	s.turns.Go(func() { s.inheritRegularly(ctx) })
	for ctx.Err() == nil {
		var due <-chan time.Time
		if next := s.scan(ctx); !next.IsZero() {
			due = time.After(min(next.Sub(s.opts.Now()), longestSleep))
		}
		select {
		case <-due:
		case <-s.wake:
		case <-ctx.Done():
		}
	}
}

// scan starts the turns that are due, and returns when to scan again, or zero for never.
func (s *Scheduler) scan(ctx context.Context) time.Time {
	if s.follower.Refresh(ctx) != nil {
		return s.opts.Now().Add(retryAfter)
	}
	s.noteTroubles(ctx)
	all, next := s.index.due(s.opts.Now())
	due := map[string][]*record{}
	for _, r := range all {
		due[r.Target] = append(due[r.Target], r)
	}
	for target, turns := range due {
		if _, busy := s.busy.LoadOrStore(target, nil); !busy {
			s.turns.Go(func() {
				s.takeTurns(ctx, turns)
				s.busy.Delete(target)
				s.Wake()
			})
		}
	}
	return next
}

// takeTurns runs the due turns one after the other. It pauses if the metadata fail, since the turns stay due and would
// be retried at once.
func (s *Scheduler) takeTurns(ctx context.Context, due []*record) {
	for _, r := range due {
		if !s.index.isCurrent(r) {
			continue
		}
		if s.takeTurn(ctx, new(*r)) != nil {
			waits.Sleep(ctx, retryAfter)
			return
		}
	}
}

func (s *Scheduler) takeTurn(ctx context.Context, r *record) error {
	r.noteJump(s.opts.Now())
	r.Next = s.opts.Now().Add(retryAfter)
	if err := s.put(ctx, r); errors.Is(err, backend.ErrConflict) || errors.Is(err, backend.ErrNotFound) {
		return s.follower.Refresh(ctx) // another gateway was first, perhaps with the next turns too
	} else if err != nil {
		return err
	}
	v, err := s.volumeOf(ctx, r)
	if err == nil {
		r.LastName = v.Name
		s.turn(ctx, r, v)
	}
	return err
}

// volumeOf returns the volume of a schedule, or the zero value if it was purged.
func (s *Scheduler) volumeOf(ctx context.Context, r *record) (backend.VolumeInfo, error) {
	found, err := backend.LookUpVolumes(ctx, s.opts.Meta, r.ID)
	if v, exists := found[r.ID]; exists || err != nil || s.opts.Group == "" {
		return v, err
	}
	if v, err := s.opts.Meta.Volume(ctx, r.LastName); v.ID == r.ID || errors.Is(err, backend.ErrUnreachable) {
		return v, err
	}
	all, err := s.opts.Meta.Volumes(ctx, "")
	if i := slices.IndexFunc(all, func(v backend.VolumeInfo) bool { return v.ID == r.ID }); i >= 0 {
		return all[i], nil
	}
	return backend.VolumeInfo{}, err
}

func (r *record) nextTurn(now time.Time) time.Time { return now.Truncate(r.Every).Add(r.Every) }

func (s *Scheduler) turn(ctx context.Context, r *record, v backend.VolumeInfo) {
	bounded, cancel := context.WithTimeout(ctx, retryAfter*3/4)
	defer cancel()
	var err error
	switch {
	case v.ID == 0: // it was purged
		err = s.opts.Meta.DeleteRecord(bounded, r.key(), r.version)
	case v.State == backend.VolumeRecycled, v.State == backend.VolumeSecondary:
	case r.Target != "":
		err = s.backUp(bounded, r, v)
	default:
		err = s.snapshot(bounded, v, r.widened(), r.Lock)
	}
	if errors.Is(err, errAfterSnapshot) {
		r.Next, r.Error = r.nextTurn(s.opts.Now()), fmt.Sprintf("%.1000v", err)
	} else if err != nil {
		r.Error = fmt.Sprintf("%.1000v", err)
		s.opts.Logger.Warn("a schedule has failed, and will try again in a minute", "volume", v.Name, "target", r.Target, "error", err)
	} else {
		r.Next, r.Error = r.nextTurn(s.opts.Now()), ""
	}
	if err == nil || errors.Is(err, errAfterSnapshot) {
		r.countTurn()
	}
	_ = s.put(ctx, r) // this fails if the schedule was changed or removed; after other errors the turn is repeated
}

// backUp starts a scheduled backup. It refuses if the target has a newer one that this schedule does not know. The data
// here is then an old copy, whose backups would make the needed ones expire.
func (s *Scheduler) backUp(ctx context.Context, r *record, v backend.VolumeInfo) error {
	last, err := s.opts.Backups.LastScheduled(ctx, v, r.Target)
	if err != nil {
		return err
	}
	if !r.KnownUntil.IsZero() && last.After(r.KnownUntil) {
		return fmt.Errorf("%s has a backup of %s that this schedule does not know: data or metadata here are an older copy. "+
			"Restore what you need, then `volume schedule set` lets it go on", r.Target, last.UTC().Format(time.RFC3339))
	}
	later := func(t time.Time) time.Time { return slices.MaxFunc([]time.Time{t, last}, time.Time.Compare) }
	// The first turn is at once, so the second may come a moment later.
	earlier, justBegun := r.Task, time.Since(r.KnownUntil).Abs() < r.Every/2
	r.KnownUntil = later(time.Now().Add(retryAfter)) // the gateway may die once the task exists
	if err := s.put(ctx, r); err != nil {
		return err
	}
	r.Task, err = s.opts.Backups.StartScheduled(ctx, v.Name, r.Target, r.widened())
	r.KnownUntil = later(time.Now())
	if earlier != "" && justBegun && errors.Is(err, backend.ErrBusy) {
		r.Task, err = earlier, nil
	}
	return err
}

// errAfterSnapshot means that only the lock or the retention has failed. The turn is not retried, since that would add a
// snapshot each minute.
var errAfterSnapshot = errors.New("the snapshot is made")

func (s *Scheduler) snapshot(ctx context.Context, v backend.VolumeInfo, keep Keep, lock time.Duration) error {
	name := v.Name + "@" + s.opts.Now().UTC().Format(snapshotLayout)
	if _, err := s.opts.Snapshots.CreateSnapshots(ctx, []string{name}); err != nil {
		if errors.Is(err, backend.ErrNoSpace) { // Snapshots that were locked when they expired may fill a tenant's quota.
			_ = s.expire(ctx, v, keep)
		}
		return err
	}
	var unlocked error
	if lock != 0 {
		if _, err := s.opts.Snapshots.LockSnapshots(ctx, []string{name}, lock); err != nil {
			unlocked = fmt.Errorf("%w, but not locked: %w", errAfterSnapshot, err)
		}
	}
	return cmp.Or(unlocked, s.expire(ctx, v, keep))
}

// expire removes the snapshots that a schedule does not keep.
func (s *Scheduler) expire(ctx context.Context, v backend.VolumeInfo, keep Keep) error {
	own, err := s.ownSnapshots(ctx, v)
	for _, old := range Expired(keep, own, timeInName) {
		if !old.LockedUntil.IsZero() {
			continue
		}
		if _, failed := s.opts.Snapshots.RemoveSnapshot(ctx, old.Name); errors.Is(failed, backend.ErrBusy) {
			s.opts.Logger.Info("an expired snapshot stays until the next turn", "snapshot", old.Name, "error", failed)
		} else if failed != nil && !errors.Is(failed, backend.ErrNotFound) {
			err = fmt.Errorf("%w, but its retention has failed: %w", errAfterSnapshot, failed)
		}
	}
	return err
}

// timeInName is zero unless the snapshot is named like those of schedules.
func timeInName(v backend.VolumeInfo) time.Time {
	_, name, _ := backend.SplitSnapshot(v.Name)
	if t, err := time.Parse(snapshotLayout, name); err == nil && len(name) == len(snapshotLayout) {
		return t
	}
	return time.Time{}
}

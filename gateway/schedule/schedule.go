// Package schedule makes snapshots and starts backups at intervals, and removes old ones.
//
// A schedule is a record in the metadata, and every gateway has a Scheduler. A turn is one run of a schedule. The
// gateway that changes the record first takes the turn. If it fails or dies, the turn is due again a minute later. Of
// the turns that pass while no gateway runs, one is made up. Only what a schedule has made is ever removed, and only
// after a turn has succeeded or has found no space.
package schedule

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/records"
)

const (
	keyPrefix = "schedule/"
	// A schedule with a lock has lockFormat, so that a gateway of 0.5.0 takes none of its turns.
	format, lockFormat = 1, 2
	minEvery           = time.Minute
	// keptSnapshots bounds the snapshots that a schedule keeps. It leaves room for the next one, and for those of
	// users.
	keptSnapshots = backend.MaxSnapshots - 16
	keptBackups   = 10_000
)

// Schedule is for one volume. A volume can have one for snapshots, and one for each backup target.
type Schedule struct {
	// Volume is the present name; the schedule goes by VolumeID, which Set ignores.
	Volume   string           `json:"-"`
	VolumeID backend.VolumeID `json:"-"`
	// Paused, which Set ignores too, says that the volume is the secondary of a mirror, so that its turns do nothing.
	Paused bool `json:"-"`
	// Target is the name of a backup target, "" for snapshots.
	Target string        `json:"target,omitempty"`
	Every  time.Duration `json:"every"`
	Keep   Keep          `json:"keep"`
	// Lock is for how long each snapshot is locked, or 0.
	Lock time.Duration `json:"lock,omitempty"`
	// Inherited says that it is a copy of a schedule of the volume's top directory. Set ignores it.
	Inherited bool `json:"inherited,omitempty"`
	// Next is when it is due. Task and Error are those of the last turn.
	Next  time.Time `json:"next"`
	Task  string    `json:"task,omitempty"`
	Error string    `json:"error,omitempty"`
}

func (s Schedule) check() error {
	if s.Every < minEvery {
		return fmt.Errorf("%w: give --every, at least 1m, such as --every 6h", backend.ErrInvalid)
	}
	if s.Lock != 0 && s.Target != "" {
		return fmt.Errorf("%w: --lock is for a schedule of snapshots: leave it or --to out", backend.ErrInvalid)
	}
	// The locked snapshots are the newest ones, so they include those that Keep.Last keeps.
	if n := int(s.Lock/s.Every) + 1 + s.Keep.Daily + s.Keep.Weekly; s.Lock > 0 && n > keptSnapshots {
		return fmt.Errorf("%w: with this lock the schedule would keep %d snapshots, and it may use %d of a volume's %d: shorten --lock, or lengthen --every",
			backend.ErrInvalid, n, keptSnapshots, backend.MaxSnapshots)
	}
	if s.Target == "" {
		return s.Keep.check(keptSnapshots)
	}
	return s.Keep.check(keptBackups)
}

type record struct {
	Format int              `json:"format"`
	ID     backend.VolumeID `json:"volume"`
	// Directory is set in place of ID for the schedule of a top directory, which takes no turns itself.
	Directory string `json:"directory,omitempty"`
	// LastName finds a volume of CurveBS, whose MDS cannot look an id up.
	LastName string `json:"name,omitempty"`
	// Host is the only machine or group of gateways that takes its turns, "" for any.
	Host string `json:"host,omitempty"`
	// KnownUntil is after the start of all backups that the schedule knows. It is zero until its first turn.
	KnownUntil time.Time `json:"known_until,omitzero"`
	// Jumps has, for each recent turn that a jump of the clock may have caused, how many turns have followed it.
	Jumps []int `json:"jumps,omitempty"`
	Schedule
	version uint64
	// reallyDue is Next by the monotonic clock, as this gateway saw it when it read the record.
	reallyDue time.Time
}

func (r *record) key() string {
	if r.Directory != "" {
		return directoryPrefix + r.Directory + "/" + r.Target
	}
	return fmt.Sprintf("%s%d/%s", keyPrefix, uint64(r.ID), r.Target)
}

// decode returns nil for a record that is damaged, or of a newer version.
func decode(stored backend.Record) *record {
	r := &record{version: stored.Version}
	if len(stored.Data) > backend.MaxRecordData || json.Unmarshal(stored.Data, r) != nil || r.Format != format && r.Format != lockFormat || r.check() != nil || r.key() != stored.Key {
		return nil
	}
	return r
}

// Set adds a schedule, which is due at once, or replaces one. It returns ErrInvalid for wrong settings, and ErrNotFound
// for an unknown volume or target.
func (s *Scheduler) Set(ctx context.Context, want Schedule) error {
	if err := want.check(); err != nil {
		return err
	}
	if gateway, ok := s.opts.Snapshots.(interface {
		CheckSnapshots(string) error
		CheckKeptSnapshots(string) error
	}); ok {
		err := gateway.CheckSnapshots("have schedules") // every turn makes a snapshot
		if want.Target == "" {
			err = gateway.CheckKeptSnapshots("have scheduled snapshots")
		}
		if err != nil {
			return err
		}
	}
	r, err := s.find(ctx, want.Volume, want.Target)
	if err == nil && r.Directory != "" {
		err = s.checkTenant(ctx, r.Directory)
	}
	if err == nil && want.Lock != 0 {
		r.Format, r.Lock = lockFormat, want.Lock
		_, err = s.opts.Snapshots.LockSnapshots(ctx, nil, want.Lock)
	}
	if err != nil {
		return err
	}
	if r.Target != "" {
		local, err := s.opts.Backups.IsLocal(ctx, r.Target)
		if err != nil {
			return err
		}
		if local {
			r.Host = s.opts.Host
		}
	}
	_, err = records.Update(ctx, s.opts.Meta, r.key(), func(old backend.Record) ([]byte, error) {
		r.Every, r.Keep, r.Next = want.Every, want.Keep, s.opts.Now()
		if stored := decode(old); old.Version != 0 && (stored == nil || !stored.Inherited) {
			r.Next = r.nextTurn(s.opts.Now())
		}
		return json.Marshal(r)
	})
	s.Wake()
	if err == nil && r.Directory != "" {
		err = s.Inherit(ctx, want.Volume)
	}
	return err
}

// Remove removes a schedule. What it has made stays. It returns ErrNotFound if there is no such schedule.
func (s *Scheduler) Remove(ctx context.Context, volume, target string) error {
	defer s.Wake()
	r, err := s.find(ctx, volume, target)
	if err != nil {
		return err
	}
	_, err = records.Update(ctx, s.opts.Meta, r.key(), func(old backend.Record) ([]byte, error) {
		if old.Version == 0 {
			return nil, fmt.Errorf("%w: no such schedule: `volume schedule list` shows them, and one for backups needs --to", backend.ErrNotFound)
		}
		if stored := decode(old); stored != nil && stored.Inherited {
			return nil, fmt.Errorf("%w: the schedule is that of the directory %s/: remove it there, or give the volume its own", backend.ErrInvalid, backend.TopDirectory(volume))
		}
		return nil, nil
	})
	if err != nil {
		return err
	}
	return s.Inherit(ctx, volume)
}

// List returns the schedules of directories, and then those of volumes that are not in the recycle bin.
func (s *Scheduler) List(ctx context.Context) (list []Schedule, err error) {
	models, err := s.records(ctx, directoryPrefix)
	for _, r := range models {
		r.Volume = r.Directory + "/"
		list = append(list, r.Schedule)
	}
	below, belowErr := s.listBelow(ctx, "")
	return append(list, below...), cmp.Or(err, belowErr)
}

func (s *Scheduler) listBelow(ctx context.Context, directory string) (list []Schedule, err error) {
	all, err := s.records(ctx, keyPrefix)
	if err != nil {
		return nil, err
	}
	of := map[backend.VolumeID][]Schedule{}
	for _, r := range all {
		of[r.ID] = append(of[r.ID], r.Schedule)
	}
	volumes, err := s.opts.Meta.Volumes(ctx, directory)
	for _, v := range volumes {
		for _, one := range of[v.ID] {
			one.Volume, one.VolumeID, one.Paused = v.Name, v.ID, v.State == backend.VolumeSecondary
			list = append(list, one)
		}
	}
	return list, err
}

// ListVolume is List for one volume, or for all if it is "". For DIRECTORY/, it lists the directory's own schedules, and
// then those below it. An unknown volume is ErrNotFound, and a snapshot is ErrInvalid.
func (s *Scheduler) ListVolume(ctx context.Context, volume string) (list []Schedule, err error) {
	if volume == "" {
		return s.List(ctx)
	}
	of, err := s.find(ctx, volume, "")
	if err != nil {
		return nil, err
	}
	all, err := s.records(ctx, of.key())
	for _, r := range all {
		r.Volume, r.VolumeID, r.Paused = of.Volume, of.ID, of.Paused
		list = append(list, r.Schedule)
	}
	if err != nil || of.Directory == "" {
		return list, err
	}
	below, err := s.listBelow(ctx, of.Directory)
	if errors.Is(err, backend.ErrNotFound) && len(list) > 0 { // The directory has no volumes yet.
		err = nil
	}
	return append(list, below...), err
}

// find looks a volume up, and returns a new record for its schedule, without settings. volume may be DIRECTORY/.
func (s *Scheduler) find(ctx context.Context, volume, target string) (*record, error) {
	if strings.HasSuffix(volume, "/") {
		top := strings.Trim(volume, "/")
		if backend.CheckTenantName(top) != nil || s.opts.Group != "" {
			return nil, fmt.Errorf("%w: name a volume, or the directory of a tenant as TENANT/", backend.ErrInvalid)
		}
		return &record{Format: format, Directory: top, Schedule: Schedule{Volume: top + "/", Target: target}}, nil
	}
	if _, _, is := backend.SplitSnapshot(volume); is {
		return nil, fmt.Errorf("%w: name a volume, not a snapshot", backend.ErrInvalid)
	}
	v, err := s.opts.Meta.Volume(ctx, volume)
	if err != nil {
		return nil, err
	}
	return &record{Format: format, ID: v.ID, LastName: v.Name, Host: s.opts.Group, Schedule: Schedule{Volume: v.Name, Target: target, Paused: v.State == backend.VolumeSecondary}}, nil
}

func (s *Scheduler) records(ctx context.Context, prefix string) (all []*record, err error) {
	stored, err := s.opts.Meta.Records(ctx, prefix)
	for _, one := range stored {
		if r := decode(one); r != nil {
			all = append(all, r)
		}
	}
	return all, err
}

func (s *Scheduler) put(ctx context.Context, r *record) error {
	data, err := json.Marshal(r)
	if err == nil {
		r.version, err = s.opts.Meta.PutRecord(ctx, r.key(), data, r.version)
	}
	return err
}

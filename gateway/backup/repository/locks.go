package repository

import (
	"context"
	"errors"
	"path"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

const locksAtOnce = 16

var errRetentionLost = errors.New("the bucket has lost the default retention that it had: set it again, or back up to a new prefix")

// lock extends the object lock of all that the backup needs, and notes the outcome in the manifest, which the bucket
// locks by itself. A backup that cannot be locked is better than none, so only an outage fails it.
func (w *writer) lock(ctx context.Context) error {
	before, wasLost := w.m.Lock, w.m.RetentionLost
	w.m.WhyUnlocked = ""
	l, err := objects.NextLock(ctx, w.store)
	switch {
	case err != nil && before.Mode == "" && !wasLost: // some servers always answer this with an internal error
		w.m.WhyUnlocked = "if the bucket has object lock: " + err.Error()
		return ctx.Err()
	case err == nil && l.Mode == "" && (before.Mode != "" || wasLost):
		err = errRetentionLost
	case err == nil && l.Mode != "":
		err = w.extendLocks(ctx, l, before.Mode == l.Mode && before.Shared.Equal(l.Shared))
	}
	if errors.Is(err, backend.ErrUnreachable) {
		return err
	}
	w.m.Lock, w.m.RetentionLost = l, errors.Is(err, errRetentionLost)
	if err != nil {
		w.m.Lock, w.m.WhyUnlocked = objects.Lock{}, err.Error()
	}
	return ctx.Err()
}

// avoidOverwritten has the data of overwritten packs sent again, if the previous backup is locked. A forgery of the same
// size passes for the pack in a listing, and the new backup would lock that, and let the original expire.
func (w *writer) avoidOverwritten(ctx context.Context) error {
	if w.m.Lock.Mode == "" {
		return nil
	}
	err := objects.EachUpload(ctx, w.store, packObject(w.ref.Series, ""), func(u objects.Upload) {
		if name := path.Base(u.Name); u.Hidden && w.m.Packs[name].Size > 0 {
			w.avoid[name] = true
		}
	})
	if errors.Is(err, backend.ErrUnreachable) {
		return err
	}
	return ctx.Err() // without the permission to list versions, only a verification finds a forgery
}

// extendLocks locks the config and the packs. With onlyNew, it leaves out the packs of earlier backups.
func (w *writer) extendLocks(ctx context.Context, l objects.Lock, onlyNew bool) error {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(locksAtOnce)
	extend := func(name string) { calls.Go(func() error { return objects.Extend(ctx, w.store, name, l) }) }
	if w.hasConfig {
		extend(configName)
	}
	for name := range w.m.Packs {
		if ctx.Err() == nil && (!onlyNew || strings.HasPrefix(name, w.ref.ID+"_")) {
			extend(packObject(w.ref.Series, name))
		}
	}
	return calls.Wait()
}

package repository

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

// EarlierTime looks for a time as of which a store may have backups that it now lacks or has damaged. It returns when
// the last of them was stored, or zero. cause is what has gone wrong, and its text has the IDs of damaged backups.
//
// The candidates are those backups, and all that were deleted or overwritten. With all, or if the config was, they
// are all backups. Only the newest candidate of each series counts: the lock of an older one may have ended, and then
// its only version may be a forgery from after the deletions.
func EarlierTime(ctx context.Context, store objects.Store, cause error, all bool) (at time.Time, err error) {
	err = objects.EachUpload(ctx, store, configName, func(u objects.Upload) { all = all || u.Hidden })
	if _, wrongKey := errors.AsType[ConfigError](cause); err != nil || wrongKey && !all {
		return at, err
	}
	newest, stored, text := map[string]Ref{}, map[string]time.Time{}, cause.Error()
	err = objects.EachUpload(ctx, store, manifestDir, func(u objects.Upload) {
		ref, ok := parseRef(strings.TrimPrefix(u.Name, manifestDir+"/"))
		if !ok || !all && !u.Hidden && !strings.Contains(text, ref.ID) {
			return
		}
		if other, has := newest[ref.Series]; !has || compareRefs(ref, other) > 0 {
			newest[ref.Series], stored[ref.Series] = ref, u.At
		}
	})
	for _, t := range stored {
		if t.After(at) {
			at = t
		}
	}
	return at, err
}

// HiddenAfter returns when the newest backup was stored that follows one of refs in its series, but has been deleted or
// overwritten. It returns zero if there is none, or if old versions cannot be listed.
func (r *Repository) HiddenAfter(ctx context.Context, refs ...Ref) (at time.Time) {
	newest := map[string]Ref{}
	for _, ref := range refs {
		if other, has := newest[ref.Series]; !has || compareRefs(ref, other) > 0 {
			newest[ref.Series] = ref
		}
	}
	_ = objects.EachUpload(ctx, r.store, manifestDir, func(u objects.Upload) {
		ref, ok := parseRef(strings.TrimPrefix(u.Name, manifestDir+"/"))
		if visible, has := newest[ref.Series]; ok && has && u.Hidden && compareRefs(ref, visible) > 0 && u.At.After(at) {
			at = u.At
		}
	})
	return at
}

// IsLatest reports whether a name of a backup asks for the newest one.
func IsLatest(name string) bool {
	return strings.HasSuffix(name, "@"+latest) || strings.HasSuffix(name, "/"+latest)
}

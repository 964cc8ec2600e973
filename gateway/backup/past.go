package backup

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
	"github.com/opencurve/curve-nbd/gateway/backup/repository"
)

// adviceTimeout bounds how long the search for an earlier time delays an error.
const adviceTimeout = 10 * time.Second

// asOf returns the end of a URL or of a target's name that chooses an earlier time, or "".
func asOf(place string) string {
	if i := strings.Index(place, objects.AsOfMark); i >= 0 {
		return place[i:]
	}
	return ""
}

// earlier says which --as-of may cure an error of a place, or returns "".
func (t Target) earlier(ctx context.Context, cause error) string {
	store, err := objects.Open(t.Location)
	if err != nil {
		return ""
	}
	defer store.Close()
	ctx, cancel := context.WithTimeout(ctx, adviceTimeout)
	defer cancel()
	stillDamaged := asOf(t.URL) != "" && errors.Is(cause, backend.ErrChecksum) // so the harm is older than this backup
	switch at, err := repository.EarlierTime(ctx, store, cause, stillDamaged); {
	case errors.Is(err, objects.ErrPastDenied):
		return "if the bucket keeps old versions, --as-of reads them, with credentials that allow s3:ListBucketVersions and s3:GetObjectVersion"
	case !at.IsZero():
		return "the bucket keeps old versions: if backups were deleted or overwritten, read them with --as-of " + at.UTC().Format(time.RFC3339Nano)
	}
	return ""
}

// orEarlier adds the advice of earlier to an error that deleted or overwritten objects can cause.
func (t Target) orEarlier(ctx context.Context, err error) error {
	_, badConfig := errors.AsType[repository.ConfigError](err)
	if badConfig || errors.Is(err, backend.ErrNotFound) || errors.Is(err, backend.ErrChecksum) {
		if advice := t.earlier(ctx, err); advice != "" {
			return fmt.Errorf("%w; %s", err, advice)
		}
	}
	return err
}

// hiddenAdvice leads to a locked backup that is newer than those which are listed.
func hiddenAdvice(stored time.Time) string {
	return "a newer backup was deleted, but the bucket keeps it: read it with --as-of " + stored.UTC().Format(time.RFC3339Nano)
}

// findToRestore is find, but does not take an older backup for the latest if somebody has deleted a locked one.
func (s *Service) findToRestore(ctx context.Context, repo *repository.Repository, from Target, name string) (repository.Ref, error) {
	ref, err := s.find(ctx, repo, name)
	if errors.Is(err, backend.ErrNotFound) {
		if advice := s.partsAdvice(ctx, from, repo, name); advice != "" {
			err = fmt.Errorf("%w; %s", err, advice)
		}
	}
	if err != nil || !repository.IsLatest(name) {
		return ref, from.orEarlier(ctx, err)
	}
	if hidden := repo.HiddenAfter(ctx, ref); !hidden.IsZero() {
		if m, err := repo.Manifest(ctx, ref); err == nil && m.Lock.Mode != "" {
			return ref, fmt.Errorf("%w: %s, or name %s", backend.ErrNotFound, hiddenAdvice(hidden), m.Name())
		}
	}
	return ref, nil
}

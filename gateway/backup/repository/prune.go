package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/objects"
)

const deletesAtOnce = 8

// Remove removes a backup. Its packs stay until they are pruned.
func (r *Repository) Remove(ctx context.Context, ref Ref) error {
	return r.store.Delete(ctx, ref.object())
}

// Series lists the series that have packs.
func (r *Repository) Series(ctx context.Context) ([]string, error) {
	all, err := objects.Subdirs(ctx, r.store, packDir)
	slices.Sort(all)
	return slices.DeleteFunc(all, func(name string) bool { return !patterns().series.MatchString(name) }), err
}

// Subdirs lists the directories in one that the repository does not use itself.
func (r *Repository) Subdirs(ctx context.Context, dir string) ([]string, error) {
	return objects.Subdirs(ctx, r.store, dir)
}

// Garbage has the sizes of objects by their names.
type Garbage map[string]int64

// Garbage finds the objects of a series that no backup needs. They may be deleted, at any later time, if
// no Write of the series was under way during the call. Objects with foreign names are never among them.
func (r *Repository) Garbage(ctx context.Context, series string) (Garbage, error) {
	packs, err := r.store.List(ctx, packObject(series, ""))
	if err != nil {
		return nil, err
	}
	c, err := r.Catalog(ctx)
	if err != nil {
		return nil, err
	}
	return c.garbageAmong(ctx, series, packs)
}

// Catalog is one listing of all manifests, for the search for garbage in many series.
type Catalog struct {
	repo *Repository
	// By series: the backups, and the manifests that were left half written.
	backups   map[string][]Ref
	temporary map[string]Garbage
	length    int
}

// Catalog lists all manifests. It reads none.
func (r *Repository) Catalog(ctx context.Context) (*Catalog, error) {
	manifests, err := r.store.List(ctx, manifestDir)
	if err != nil {
		return nil, err
	}
	r.reportBackups(len(manifests))
	c := &Catalog{repo: r, backups: map[string][]Ref{}, temporary: map[string]Garbage{}, length: len(manifests)}
	for name, size := range manifests {
		final, _, temporary := strings.Cut(name, objects.TemporaryMark)
		switch ref, ok := parseRef(final); {
		case !ok:
		case !temporary:
			c.backups[ref.Series] = append(c.backups[ref.Series], ref)
		case c.temporary[ref.Series] == nil:
			c.temporary[ref.Series] = Garbage{manifestDir + "/" + name: size}
		default:
			c.temporary[ref.Series][manifestDir+"/"+name] = size
		}
	}
	return c, nil
}

// Len is the number of objects that were listed.
func (c *Catalog) Len() int { return c.length }

// Backups returns those of a series, oldest first.
func (c *Catalog) Backups(series string) []Ref {
	return slices.SortedFunc(slices.Values(c.backups[series]), compareRefs)
}

// Garbage is like Repository.Garbage. Its result is valid if no Write of the series was running at any time since just
// before the Catalog was made.
func (c *Catalog) Garbage(ctx context.Context, series string) (Garbage, error) {
	packs, err := c.repo.store.List(ctx, packObject(series, ""))
	if err != nil {
		return nil, err
	}
	return c.garbageAmong(ctx, series, packs)
}

func (c *Catalog) garbageAmong(ctx context.Context, series string, packs map[string]int64) (Garbage, error) {
	for _, ref := range c.backups[series] {
		if err := c.repo.excludeUsed(ctx, ref, packs); err != nil {
			return nil, err
		}
	}
	garbage := Garbage{}
	maps.Copy(garbage, c.temporary[series])
	for name, size := range packs {
		if final, _, _ := strings.Cut(name, objects.TemporaryMark); patterns().pack.MatchString(strings.TrimSuffix(final, damagedMark)) {
			garbage[packObject(series, name)] = size
		}
	}
	return garbage, nil
}

// excludeUsed deletes from the map packs all entries that a backup needs.
func (r *Repository) excludeUsed(ctx context.Context, ref Ref, packs map[string]int64) error {
	m, err := r.Manifest(ctx, ref)
	switch {
	case errors.Is(err, backend.ErrNotFound): // just removed, or a fault of the store; only a new listing shows which
		return fmt.Errorf("backup %s is listed, but %w", ref.ID, backend.ErrUnreachable)
	case errors.Is(err, backend.ErrChecksum):
		return fmt.Errorf("%w, so it is unknown what backup %s needs: remove it with `backup rm`", err, ref.ID)
	case err != nil:
		return err
	}
	for name := range m.Packs {
		delete(packs, name)
		delete(packs, name+damagedMark)
	}
	return nil
}

// Retention says whether the store keeps what is deleted.
func (r *Repository) Retention(ctx context.Context) objects.Retention {
	return objects.RetentionOf(ctx, r.store)
}

// CheckLifecycle refuses a store that takes old objects away by itself.
func (r *Repository) CheckLifecycle(ctx context.Context) error {
	return objects.CheckLifecycle(ctx, r.store)
}

// Prune deletes garbage.
func (r *Repository) Prune(ctx context.Context, garbage Garbage) error {
	deletes, ctx := errgroup.WithContext(ctx)
	deletes.SetLimit(deletesAtOnce)
	for name := range garbage {
		deletes.Go(func() error { return r.store.Delete(ctx, name) })
	}
	return deletes.Wait()
}

package repository

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/opencurve/curve-nbd/backend"
)

// Finding is what is wrong with one backup.
type Finding struct {
	Backup string
	// Objects are damaged or missing.
	Objects []string
	// Damage is empty if the manifest is damaged, or only bytes that the backup does not need.
	Damage Damage
	// Unmarked says why the damage could not be marked in the store. In that case the next backup does not repair it.
	Unmarked error
}

func (f Finding) String() string {
	text := fmt.Sprintf("%s: damaged or missing: %s", f.Backup, f.Objects[0])
	if len(f.Objects) > 1 {
		text += fmt.Sprintf(" and %d more", len(f.Objects)-1)
	}
	if f.Damage.Bytes > 0 {
		text += "; " + f.Damage.String()
	}
	return text
}

// verifier checks backups, and reads objects that several of them share only once.
type verifier struct {
	*Repository
	data     bool
	progress func(position, total int64)
	sizes    map[string]map[string]int64 // by series and pack
	indexes  map[packRange]bool          // that are intact

	mu          sync.Mutex      // guards the fields below while packs are read
	bad         map[string]bool // by pack; false for an intact one
	done, total int64
}

// Verify checks the manifests and indexes, and that all packs are there. With data it checks every byte. It marks
// damaged packs, so that the next backup does not refer to them.
func (r *Repository) Verify(ctx context.Context, refs []Ref, data bool, progress func(position, total int64)) (findings []Finding, err error) {
	v := &verifier{Repository: r, data: data, progress: progress, sizes: map[string]map[string]int64{}, indexes: map[packRange]bool{}, bad: map[string]bool{}}
	for _, ref := range refs {
		if v.sizes[ref.Series] != nil {
			continue
		}
		if v.sizes[ref.Series], err = r.store.List(ctx, packObject(ref.Series, "")); err != nil {
			return nil, err
		}
		for _, size := range v.sizes[ref.Series] {
			v.total += size
		}
	}
	for _, ref := range refs {
		f, err := v.backup(ctx, ref)
		if err == nil && len(f.Objects) > 0 {
			if _, err = r.store.Get(ctx, ref.object(), 0, 1); err == nil {
				findings = append(findings, f)
			}
		}
		if err != nil && !errors.Is(err, backend.ErrNotFound) { // removed meanwhile
			return nil, err
		}
	}
	return findings, nil
}

// rereadCycle is the time in which Reread reads each pack once.
const rereadCycle = 30 * 24 * time.Hour

// Reread checks those packs of a backup that are due in the interval (from, to]. A pack's time within rereadCycle
// follows from the hash of its name, so the last check need not be recorded. It marks damaged packs as Verify does, and
// then returns backend.ErrChecksum.
func (r *Repository) Reread(ctx context.Context, m *Manifest, from, to time.Time) (found error) {
	for name, p := range m.Packs {
		shift := time.Duration(binary.BigEndian.Uint64(sumOf([]byte(name))) % uint64(rereadCycle))
		if !to.Add(shift).Truncate(rereadCycle).After(from.Add(shift)) {
			continue
		}
		object := packObject(m.Series, name)
		_, err := twice(func() (any, error) { return nil, r.readPack(ctx, object, p) })
		if isLost(err) {
			found, err = damaged(object), r.markDamaged(ctx, m.Series, name)
		}
		if err != nil {
			return errors.Join(found, err)
		}
	}
	return found
}

func (v *verifier) backup(ctx context.Context, ref Ref) (Finding, error) {
	m, err := v.Manifest(ctx, ref)
	if errors.Is(err, backend.ErrChecksum) {
		return Finding{Backup: ref.ID, Objects: []string{ref.object()}}, nil
	}
	if err == nil {
		err = v.packs(ctx, m)
	}
	if err != nil {
		return Finding{}, err
	}
	f := Finding{Backup: m.Name()}
	for _, n := range m.regionNumbers() {
		lost, err := v.region(ctx, m, n)
		if err != nil {
			return f, err
		}
		f.Damage.add(lost)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Packs)) {
		if !v.bad[name] {
			continue
		}
		f.Objects = append(f.Objects, packObject(m.Series, name))
		// A pack that is missing or has the wrong size needs no mark, since a listing shows that.
		if _, marked := v.sizes[m.Series][name+damagedMark]; !marked && f.Unmarked == nil && v.sizes[m.Series][name] == m.Packs[name].Size {
			f.Unmarked = v.markDamaged(ctx, m.Series, name)
		}
	}
	return f, nil
}

func (v *verifier) packs(ctx context.Context, m *Manifest) error {
	unchecked := maps.Clone(m.Packs)
	maps.DeleteFunc(unchecked, func(name string, _ pack) bool { _, checked := v.bad[name]; return checked })
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(uploadsAtOnce)
	for name, p := range unchecked {
		reads.Go(func() error {
			intact := v.sizes[m.Series][name] == p.Size
			if _, marked := v.sizes[m.Series][name+damagedMark]; intact && (v.data || marked) {
				_, err := twice(func() (any, error) { return nil, v.readPack(ctx, packObject(m.Series, name), p) })
				intact = err == nil
				if !intact && !isLost(err) {
					return err
				}
			}
			v.mu.Lock()
			defer v.mu.Unlock()
			v.bad[name], v.done = !intact, v.done+p.Size
			v.progress(v.done, max(v.done, v.total))
			return nil
		})
	}
	return reads.Wait()
}

func (r *Repository) markDamaged(ctx context.Context, series, pack string) error {
	return r.store.Put(ctx, packObject(series, pack+damagedMark), []byte("damaged\n"))
}

func (r *Repository) readPack(ctx context.Context, object string, p pack) error {
	data, err := r.store.Get(ctx, object, 0, p.Size)
	if err == nil && !bytes.Equal(sumOf(data), p.Sum) {
		return damaged(object)
	}
	return err
}

func (v *verifier) region(ctx context.Context, m *Manifest, n int64) (lost []Range, err error) {
	g := m.Regions[n]
	if v.indexes[g.Index] && !g.usesAny(v.bad) {
		return nil, nil
	}
	x, err := v.readIndex(ctx, m, n)
	if isLost(err) {
		v.bad[g.Index.Pack] = true
		return []Range{m.rangeOf(n, 0, regionFrames)}, nil
	}
	if err != nil {
		return nil, err
	}
	v.indexes[g.Index] = true
	maps.DeleteFunc(x, func(_ int, e entry) bool { return !v.bad[e.Pack] })
	return v.readFrames(ctx, m, n, x, func([]byte, int64) error { return nil })
}

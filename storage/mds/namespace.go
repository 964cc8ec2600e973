package mds

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// step is one element of a name and the directory that holds it.
type step struct {
	directory uint64
	element   string
}

// walk follows a clean name, and returns its steps and the entry of the last one. It returns ErrNotFound if an element
// is missing. The errors of this file leave out the name, which the operation puts in front.
func walk(tx store.Txn, name string) ([]step, store.Entry, error) {
	elements := strings.Split(name, "/")
	steps := make([]step, 0, len(elements))
	at := store.Entry{Kind: store.DirectoryEntry, ID: store.RootDirectory}
	for i, element := range elements {
		if at.Kind != store.DirectoryEntry {
			return nil, store.Entry{}, fmt.Errorf("%w: %q is a volume, not a directory", backend.ErrNotFound, strings.Join(elements[:i], "/"))
		}
		next, ok, err := store.GetEntry(tx, at.ID, element)
		if err != nil {
			return nil, store.Entry{}, err
		}
		if !ok && i == len(elements)-1 {
			return nil, store.Entry{}, fmt.Errorf("%w: `volume list` shows the volumes that exist", backend.ErrNotFound)
		}
		if !ok {
			return nil, store.Entry{}, fmt.Errorf("%w: there is no directory %q", backend.ErrNotFound, strings.Join(elements[:i+1], "/"))
		}
		steps, at = append(steps, step{at.ID, element}), next
	}
	return steps, at, nil
}

// findVolume returns the volume with a clean name.
func findVolume(tx store.Txn, name string) (*store.Volume, error) {
	_, e, err := walk(tx, name)
	if err != nil {
		return nil, err
	}
	if e.Kind != store.VolumeEntry {
		return nil, fmt.Errorf("%w: it is a directory, not a volume", backend.ErrNotFound)
	}
	return store.GetVolume(tx, backend.VolumeID(e.ID))
}

// link gives a volume a clean name, and makes the directories that are missing.
func link(tx store.Txn, name string, id backend.VolumeID) error {
	elements := strings.Split(name, "/")
	last := len(elements) - 1
	directory := uint64(store.RootDirectory)
	for i, element := range elements[:last] {
		e, ok, err := store.GetEntry(tx, directory, element)
		switch {
		case err != nil:
			return err
		case ok && e.Kind != store.DirectoryEntry:
			return fmt.Errorf("%w: %q is a volume, not a directory: choose another name", backend.ErrExists, strings.Join(elements[:i+1], "/"))
		case !ok:
			e.Kind = store.DirectoryEntry
			if e.ID, err = store.DirectoryIDs.Take(tx, 1); err != nil {
				return err
			}
			if err := store.PutEntry(tx, directory, element, e); err != nil {
				return err
			}
		}
		directory = e.ID
	}
	e, ok, err := store.GetEntry(tx, directory, elements[last])
	if err != nil {
		return err
	}
	if ok {
		return fmt.Errorf("%w: a %s has this name: choose another name", backend.ErrExists, e.Kind)
	}
	return store.PutEntry(tx, directory, elements[last], store.Entry{Kind: store.VolumeEntry, ID: uint64(id)})
}

// unlink removes the name of a volume, and the directories that are empty then.
func unlink(tx store.Txn, name string) error {
	steps, _, err := walk(tx, name)
	if err != nil {
		return err
	}
	for i := len(steps) - 1; i >= 0; i-- {
		if err := store.DeleteEntry(tx, steps[i].directory, steps[i].element); err != nil {
			return err
		}
		empty := true
		err := store.ScanDirectory(tx, steps[i].directory, func(store.Entry) (bool, error) {
			empty = false
			return false, nil
		})
		if err != nil || !empty {
			return err
		}
	}
	return nil
}

// volumesUnder returns the volumes in a directory and in those below it.
func volumesUnder(tx store.Txn, directory uint64) (volumes []*store.Volume, err error) {
	// No recursion: a scan inside a scan would pin pages until the whole tree is read.
	for directories := []uint64{directory}; len(directories) > 0; {
		last := len(directories) - 1
		directory, directories = directories[last], directories[:last]
		err := store.ScanDirectory(tx, directory, func(e store.Entry) (bool, error) {
			if e.Kind == store.DirectoryEntry {
				directories = append(directories, e.ID)
				return true, nil
			}
			v, err := store.GetVolume(tx, backend.VolumeID(e.ID))
			volumes = append(volumes, v)
			return true, err
		})
		if err != nil {
			return nil, err
		}
	}
	return volumes, nil
}

// scanVolumes calls fn for the volumes under a clean directory, by name and from a name on, while it returns more.
func scanVolumes(tx store.Txn, dir, from string, fn func(backend.VolumeID) (more bool, err error)) (err error) {
	e, prefix := store.Entry{Kind: store.DirectoryEntry, ID: store.RootDirectory}, ""
	if dir != "" {
		if _, e, err = walk(tx, dir); err != nil {
			if tenant, _ := getTenant(tx, dir); tenant.Name != "" && errors.Is(err, backend.ErrNotFound) {
				return nil // A tenant's directory exists while it is empty, too.
			}
			return err
		}
		prefix = dir + "/"
	}
	if e.Kind != store.DirectoryEntry {
		return fmt.Errorf("%w: %q is a volume, not a directory", backend.ErrNotFound, dir)
	}
	ids, err := store.NamesUnder(tx, e.ID)
	if err != nil {
		return err
	}
	maps.DeleteFunc(ids, func(name string, _ backend.VolumeID) bool { return prefix+name < from })
	for _, name := range slices.Sorted(maps.Keys(ids)) {
		if more, err := fn(ids[name]); !more || err != nil {
			return err
		}
	}
	return nil
}

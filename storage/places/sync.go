package places

import (
	"maps"
)

// SyncData implements disk.File. The order is: the changes in places, the data that was copied home, the map, and
// then the masks. Only then are the former places released, and the data punched that places hide. After an error, the
// former places stay held.
func (f *File) SyncData() error {
	m := f.mapping.Load()
	if m == nil {
		return f.File.SyncData()
	}
	next, retired, masks, homeFirst := m.capture()
	err := f.syncPlaces(m)
	if err == nil && next != nil {
		err = f.writeMap(next, homeFirst)
	}
	if err == nil && masks != nil {
		err = f.writeMasks(masks, next != nil)
	}
	if err == nil {
		err = f.File.SyncData()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if err != nil {
		m.retired = append(m.retired, retired...)
		m.changed, m.homeFirst = m.changed || next != nil, m.homeFirst || homeFirst
		return err
	}
	if masks != nil {
		m.storedMasks = masks
	}
	if next != nil {
		f.pool.ReleaseMap(retired)
		f.punchHidden(m, next)
	}
	return nil
}

// capture returns the map and the masks to write, nil for what has not changed, and the places that the map no longer
// names.
func (m *mapping) capture() (next, retired Map, masks Masks, homeFirst bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.changed {
		next = m.present()
	}
	if !maps.Equal(m.masks, m.storedMasks) {
		masks = maps.Clone(m.masks)
	}
	retired, homeFirst = m.retired, m.homeFirst
	m.retired, m.changed, m.homeFirst = nil, false, false
	return next, retired, masks, homeFirst
}

// syncPlaces makes the changes that the chunk has made in places durable.
func (f *File) syncPlaces(m *mapping) error {
	m.dirtyMu.Lock()
	dirty := maps.Clone(m.dirty)
	m.dirtyMu.Unlock()
	for in, changes := range dirty {
		if err := f.pool.files.sync(in, changes); err != nil {
			return err
		}
	}
	m.dirtyMu.Lock()
	defer m.dirtyMu.Unlock()
	maps.DeleteFunc(m.dirty, func(in *file, changes uint64) bool { return changes == dirty[in] })
	return nil
}

func (f *File) writeMap(next Map, homeFirst bool) error {
	if homeFirst {
		if err := f.File.SyncData(); err != nil {
			return err
		}
	}
	_, err := f.File.WriteAt(next.Encode(f.lay.Chunk), f.lay.MapOff)
	return err
}

// writeMasks first makes a new map durable. Otherwise a power cut could leave a former place without its mask, and
// trimmed data would be back. An old mask over a new place is harmless: it shows the zeros that were there before.
func (f *File) writeMasks(masks Masks, newMap bool) error {
	if newMap && !Planted(MasksBeforeMap) {
		if err := f.File.SyncData(); err != nil {
			return err
		}
	}
	_, err := f.File.WriteAt(masks.encode(f.lay.Chunk, f.lay.Size), f.masksOff())
	return err
}

// punchHidden frees the data at home that neither the durable map nor the present one shows. A failure only wastes
// space. Caller holds mu.
func (f *File) punchHidden(m *mapping, durable Map) {
	for first := 0; first < len(durable); first++ {
		end := first
		for ; end < len(durable) && m.hidden[end] && durable[end] != 0 && m.at(int64(end)) != 0; end++ {
			m.hidden[end] = false
		}
		if end > first {
			_ = f.File.PunchHole(f.lay.DataOff+int64(first)*Size, int64(end-first)*Size)
			first = end
		}
	}
}

// SyncDescriptor implements filesys.SyncDescriptor.
func (f *File) SyncDescriptor() (int, bool) {
	fd, ok := f.File.SyncDescriptor()
	return fd, ok && f.mapping.Load() == nil
}

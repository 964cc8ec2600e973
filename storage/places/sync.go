package places

import (
	"maps"
)

// SyncData implements disk.File. It makes durable, in this order: the changes in places, the data that was copied home,
// the map, and the masks. Only then does it release the retired places, and punch out the data at home that adopted
// places hide. After an error, the retired places stay held.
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

// writeMasks writes the masks. If a new map was just written, it first makes that durable. Otherwise a power cut could
// leave a former place in the map without its mask, and trimmed data would reappear. The opposite, an old mask over a
// new place, is harmless: it shows the zeros that were there before.
func (f *File) writeMasks(masks Masks, newMap bool) error {
	if newMap && !Planted(MasksBeforeMap) {
		if err := f.File.SyncData(); err != nil {
			return err
		}
	}
	_, err := f.File.WriteAt(masks.encode(f.lay.Chunk, f.lay.Size), f.masksOff())
	return err
}

// punchHidden frees the data in the home file that places hide both in the durable map and in the current one. A
// failure only wastes space. Caller holds mu.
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

// SyncDescriptor implements disk.File. A file with a map has none, because its sync takes several steps.
func (f *File) SyncDescriptor() (int, bool) {
	fd, ok := f.File.SyncDescriptor()
	return fd, ok && f.mapping.Load() == nil
}

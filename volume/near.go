package volume

import "github.com/opencurve/curve-nbd/backend"

// MinShared is the shortest read that gains by memory which a chunkserver can fill.
const MinShared = 32 << 10

// IsNear reports whether the chunkservers on this machine are known to have a replica of all data in a range. They
// have none of an encrypted volume's plaintext.
func (v *Volume) IsNear(off, length int64) bool {
	if v.cipher != nil || v.pipeline.attributes.checkRange(off, length) != nil {
		return false
	}
	fromSource := v.clone != nil && v.clone.concerns(&Request{Op: backend.OpRead, Off: off, Len: length})
	if fromSource && !v.clone.isSourceNear(off, length) {
		return false
	}
	for end := off + length; off < end; {
		p := locate(v.geometry, off, end)
		segment := v.segments.get(p.Segment)
		if segment == nil && !fromSource || segment != nil && !v.router.IsNear(segment.Chunks[p.Chunk].Copyset) {
			return false
		}
		off += p.Len
	}
	return true
}

func (c *clone) isSourceNear(off, length int64) bool {
	if !c.enter() {
		return false
	}
	defer c.exit()
	snapshot, isSnapshot := c.source.(*Volume)
	return isSnapshot && snapshot.IsNear(off, length)
}

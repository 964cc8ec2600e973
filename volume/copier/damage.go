package copier

// Range is a range of bytes.
type Range struct{ Offset, Length int64 }

// maxRanges keeps a Damage small enough for a checkpoint.
const maxRanges = 100

// Damage is what a source cannot read.
type Damage struct {
	Bytes int64
	// Ranges are in ascending order. If there are more than maxRanges, the last one covers the rest, including the
	// gaps.
	Ranges []Range
}

// Add appends ranges. They must be in ascending order, and come after those that d has.
func (d *Damage) Add(lost ...Range) {
	for _, r := range lost {
		d.Bytes += r.Length
		if n := len(d.Ranges); n == maxRanges || n > 0 && d.Ranges[n-1].Offset+d.Ranges[n-1].Length == r.Offset {
			d.Ranges[n-1].Length = r.Offset + r.Length - d.Ranges[n-1].Offset
		} else {
			d.Ranges = append(d.Ranges, r)
		}
	}
}

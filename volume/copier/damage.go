package copier

// Range is a range of bytes.
type Range struct{ Offset, Length int64 }

// maxRanges keeps a Damage small enough for a checkpoint.
const maxRanges = 100

// Damage is what a source cannot read.
type Damage struct {
	Bytes int64
	// Ranges ascend. If there are too many, the last one covers the rest and what lies between.
	Ranges []Range
}

// Add adds ascending ranges that lie behind the others.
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

package raftlog

import "time"

// demand tracks the number of segments in use, and its recent peak. pool.mu guards it.
type demand struct {
	now, peak int
	// peakEnded is when the log last used peak segments.
	peakEnded time.Time
}

func (d *demand) set(segments int) {
	if lately := d.lately(); max(segments, d.now) >= lately {
		d.peak, d.peakEnded = max(segments, d.now), time.Now()
	}
	d.now = segments
}

// lately returns the most segments that were in use during the last peakLasts.
func (d *demand) lately() int {
	if time.Since(d.peakEnded) >= peakLasts {
		return d.now
	}
	return d.peak
}

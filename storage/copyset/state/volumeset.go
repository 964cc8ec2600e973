package state

import (
	"maps"
	"math/bits"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
)

// volumeSet is a set of volumes with a bit for each id. Pages without any bit set are left out.
// Ids count from 1 and are never used again, so the set takes little more than a bit for each
// volume that the cluster has ever had.
type volumeSet struct {
	pages map[uint64]*volumePage
	n     int
}

// volumePage has the bits of pageVolumes ids that follow one another.
type volumePage [pageVolumes / 64]uint64

const pageVolumes = 4096

func (s *volumeSet) len() int { return s.n }

func (s *volumeSet) has(id backend.VolumeID) bool {
	p := s.pages[uint64(id)/pageVolumes]
	return p != nil && p[uint64(id)%pageVolumes/64]&(1<<(id%64)) != 0
}

func (s *volumeSet) add(id backend.VolumeID) {
	if s.has(id) {
		return
	}
	if s.pages == nil {
		s.pages = make(map[uint64]*volumePage)
	}
	p := s.pages[uint64(id)/pageVolumes]
	if p == nil {
		p = new(volumePage)
		s.pages[uint64(id)/pageVolumes] = p
	}
	p[uint64(id)%pageVolumes/64] |= 1 << (id % 64)
	s.n++
}

// ids lists the set in order.
func (s *volumeSet) ids() []backend.VolumeID {
	ids := make([]backend.VolumeID, 0, s.n)
	for _, page := range slices.Sorted(maps.Keys(s.pages)) {
		for i, word := range s.pages[page] {
			for ; word != 0; word &= word - 1 {
				ids = append(ids, backend.VolumeID(page*pageVolumes+uint64(i*64+bits.TrailingZeros64(word))))
			}
		}
	}
	return ids
}

// encode writes the number of pages. For each, in order, it writes the page's number and its
// words of 8 bytes. The numbers are uvarints.
func (s *volumeSet) encode(to *Encoder) {
	to.Uvarint(uint64(len(s.pages)))
	for _, page := range slices.Sorted(maps.Keys(s.pages)) {
		to.Uvarint(page)
		for _, word := range s.pages[page] {
			to.uint64(word)
		}
	}
}

// maxVolumePages is how many pages a raft snapshot has room for.
const maxVolumePages = maxTableBytes / (pageVolumes / 8)

func (s *volumeSet) decode(d *decoder) {
	last := uint64(0)
	for i := range d.Count("pages of deleted volumes", maxVolumePages) {
		page := d.Uvarint("page of deleted volumes")
		if i > 0 && page <= last || page > ^uint64(0)/pageVolumes {
			d.fail("page %d of deleted volumes after %d", page, last)
		}
		last = page
		p, n := new(volumePage), 0
		for w := range p {
			p[w] = d.uint64("deleted volumes")
			n += bits.OnesCount64(p[w])
		}
		if n == 0 {
			d.fail("page %d of deleted volumes has none", page)
		}
		if d.Err != nil {
			return
		}
		if s.pages == nil {
			s.pages = make(map[uint64]*volumePage)
		}
		s.pages[page] = p
		s.n += n
	}
}

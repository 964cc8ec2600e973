package copyset

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/chunkstore"
)

// poll is what the replicas have where this one has unverified blocks.
type poll struct {
	blocks []int
	// own are the fingerprints from block first on.
	first int
	own   []uint64
	// asked is the number of other voters, and copies has their answers so far.
	asked  int
	copies []*peerCopy
}

// peerCopy is the answer of a peer. prints is like poll.own.
type peerCopy struct {
	ExportInfo
	server backend.ServerID
	prints []uint64
}

// verdicts sorts unverified blocks.
type verdicts struct {
	// likely are those that a peer has too, while one that may know better has not answered. Of the open
	// ones, nothing is known.
	right, likely, open []int
	// wrong are listed under a peer that has the right ones. upTo is the newest entry that these may be from.
	wrong map[backend.ServerID][]int
	upTo  uint64
	// complete: all voters have answered.
	complete bool
}

var (
	zeroPrint = chunkstore.Fingerprint(make([]byte, BlockBytes))
	lostPrint = chunkstore.Fingerprint(chunkstore.LostBlock)
)

// sameContent compares fingerprints. Whether zeros have space is not the same on all replicas.
func sameContent(a, b uint64) bool { return a == b || min(a, b) == 0 && max(a, b) == zeroPrint }

func isAmong(sorted []int, block int) bool {
	_, found := slices.BinarySearch(sorted, block)
	return found
}

func (p *poll) judge() verdicts {
	v := verdicts{wrong: map[backend.ServerID][]int{}, complete: len(p.copies) == p.asked}
	for _, block := range p.blocks {
		at := block - p.first
		switch best, agree := p.best(block), p.having(at, p.own[at]); {
		case best != nil && !sameContent(best.prints[at], p.own[at]):
			v.wrong[best.server] = append(v.wrong[best.server], block)
			v.upTo = max(v.upTo, best.Applied)
		case best != nil, p.having(at, lostPrint) == p.asked: // or there is no other copy
			v.right = append(v.right, block)
		case agree > 0:
			v.likely = append(v.likely, block)
		default:
			v.open = append(v.open, block)
		}
	}
	return v
}

// best returns a peer that is right about a block, nil if none is known. A verified copy counts for more than
// any number of others, which may be copies of each other. So a majority counts only when all have answered.
func (p *poll) best(block int) (majority *peerCopy) {
	at := block - p.first
	for _, c := range p.copies {
		votes := p.having(at, c.prints[at])
		if sameContent(c.prints[at], p.own[at]) {
			votes++
		}
		switch {
		case c.prints[at] == lostPrint:
		case !isAmong(c.Unverified, block):
			return c
		case len(p.copies) == p.asked && 2*votes > p.asked+1:
			majority = c
		}
	}
	return majority
}

// having counts the peers with a content.
func (p *poll) having(at int, content uint64) (n int) {
	for _, c := range p.copies {
		if sameContent(c.prints[at], content) {
			n++
		}
	}
	return n
}

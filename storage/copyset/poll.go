package copyset

import (
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

// poll collects the other replicas' copies of this replica's unverified blocks. It decides each block by these rules:
//
//   - A verified copy is right.
//   - An unverified copy counts, as a "witness", only if its replica has replayed a write to a part of the block. That
//     write explains why the checksum does not match. Any other unverified copy is presumably corrupted, and its
//     replica sends it as lost.
//   - Two witnesses that agree are right, because two disks do not corrupt a block in the same way.
//   - When all voters have answered, a single witness is right, and without any the block is lost.
type poll struct {
	// blocks are the unverified blocks, in order. unwritten are those of them that no replayed write has touched, so
	// that this replica is no witness.
	blocks, unwritten []int
	// own has this replica's fingerprints, from block first on.
	first int
	own   []uint64
	// asked are the other voters, and copies has their answers so far.
	asked  []backend.ServerID
	copies []*peerCopy
}

// peerCopy is the answer of a peer. prints is like poll.own.
type peerCopy struct {
	ExportInfo
	server backend.ServerID
	prints []uint64
}

// verdicts is the result of a poll.
type verdicts struct {
	// right are the blocks whose local copy is correct, and lost those that no replica has. open are undecided: they
	// wait for a silent voter or, if all have answered, their witnesses differ.
	right, lost, unresolved []int
	// wrong has the blocks whose local copy is incorrect, each under a peer with the correct one. upTo is the newest
	// entry that a copy may be from.
	wrong map[backend.ServerID][]int
	upTo  uint64
	// silent are the voters that have not answered.
	silent []backend.ServerID
}

var (
	zeroPrint = chunkstore.Fingerprint(make([]byte, BlockBytes))
	lostPrint = chunkstore.Fingerprint(chunkstore.LostBlock)
)

// sameContent compares fingerprints. A hole equals a block of zeros, because replicas may differ in which zeros they
// allocate.
func sameContent(a, b uint64) bool { return a == b || min(a, b) == 0 && max(a, b) == zeroPrint }

func isAmong(sorted []int, block int) bool {
	_, found := slices.BinarySearch(sorted, block)
	return found
}

func (p *poll) judge() verdicts {
	v := verdicts{wrong: map[backend.ServerID][]int{}}
	v.silent = slices.DeleteFunc(slices.Clone(p.asked), func(id backend.ServerID) bool {
		return slices.ContainsFunc(p.copies, func(c *peerCopy) bool { return c.server == id })
	})
	for _, c := range p.copies {
		v.upTo = max(v.upTo, c.Applied)
	}
	for _, block := range p.blocks {
		at, witnesses := block-p.first, p.witnesses(block)
		switch best := p.best(block, witnesses); {
		case best != nil && sameContent(best.prints[at], p.own[at]):
			v.right = append(v.right, block)
		case best != nil:
			v.wrong[best.server] = append(v.wrong[best.server], block)
		case len(witnesses) == 0 && len(v.silent) == 0:
			v.lost = append(v.lost, block)
		default:
			v.unresolved = append(v.unresolved, block)
		}
	}
	return v
}

// witnesses returns the copies of a block that count, this replica's last.
func (p *poll) witnesses(block int) []*peerCopy {
	all := slices.Clone(p.copies)
	if !isAmong(p.unwritten, block) {
		all = append(all, &peerCopy{ExportInfo: ExportInfo{Unverified: p.blocks}, prints: p.own})
	}
	return slices.DeleteFunc(all, func(c *peerCopy) bool { return c.prints[block-p.first] == lostPrint })
}

// best returns a witness that is right about a block, nil if none is known.
func (p *poll) best(block int, witnesses []*peerCopy) *peerCopy {
	if i := slices.IndexFunc(witnesses, func(c *peerCopy) bool { return !isAmong(c.Unverified, block) }); i >= 0 {
		return witnesses[i]
	}
	at := block - p.first
	for i, c := range witnesses {
		if slices.ContainsFunc(witnesses[i+1:], func(other *peerCopy) bool { return sameContent(other.prints[at], c.prints[at]) }) {
			return c
		}
	}
	if len(witnesses) == 1 && len(p.copies) == len(p.asked) {
		return witnesses[0]
	}
	return nil
}

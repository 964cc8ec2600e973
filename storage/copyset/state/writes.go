package state

import "github.com/opencurve/curve-nbd/backend"

// StoreEpoch is the epoch of every operation on the chunk store. Because it is constant, the
// store's own fence refuses nothing; the replicated fence decides.
const StoreEpoch = 1

const (
	// batchSlots is how many operations a batch adds at most: before each change, a chunk and
	// a layer may be emptied.
	batchSlots = 3 * MaxBatchOps
	// maxWrites is how many operations Writes has room for.
	maxWrites = 2*MaxBatchOps + batchSlots
)

// Writes are the operations on chunk files that a Machine has decided on, in order.
type Writes struct {
	// Ops[:N] are the operations.
	Ops [maxWrites]backend.Op
	N   int
	// touched has the chunks that the operations make or free.
	touched []backend.ChunkID
	// run carries the operations out while a command is applied: see Machine.Apply.
	run func() error
}

func (w *Writes) add(op backend.Op) {
	w.Ops[w.N] = op
	w.N++
}

// empty adds the operation that removes the file of a chunk that is being created or deleted.
func (w *Writes) empty(volume backend.VolumeID, ref backend.ChunkRef) {
	w.touched = append(w.touched, ref.ID)
	w.add(backend.Op{Kind: backend.OpTrim, Volume: volume, Epoch: StoreEpoch, Chunk: ref, Len: ref.Size})
}

// Full says that the next batch may not fit.
func (w *Writes) Full() bool { return w.N+batchSlots > len(w.Ops) }

// makeRoom carries the operations out if the next ones may not fit.
func (w *Writes) makeRoom() error {
	if w.Full() {
		return w.run()
	}
	return nil
}

// FreesSpace says whether a change makes a hole.
func FreesSpace(op *backend.Op) bool {
	return op.Kind == backend.OpTrim || op.Kind == backend.OpZero && !op.Flags.Has(backend.FlagNoHole)
}

// Reset drops all operations, and clears the first used slots so that their payloads can be freed.
func (w *Writes) Reset(used int) {
	clear(w.Ops[:used])
	w.N, w.touched = 0, w.touched[:0]
}

package copyset

// minTrailing is how many entries stay at least, unless they are old.
const minTrailing = 16

// setTrailing sets how many entries the snapshot leaves in the log for followers that are a little
// behind. The limit is in bytes, because an entry may have a few hundred bytes or a megabyte.
func (r *Replica) setTrailing() error {
	first, err := r.log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := r.log.LastIndex()
	if err != nil {
		return err
	}
	bytes := r.log.Bytes()
	if r.opts.TrailingLogs != 0 || last <= first || bytes <= 0 {
		return nil
	}
	keep := float64(r.opts.TrailingBytes()) / float64(bytes)
	r.node.SetTrailing(max(minTrailing, uint64(float64(last-first+1)*keep)))
	return nil
}

// cutKey is the stable value that has the last entry which dropOld has dropped. Without it, a replica with an
// empty log would not notice that it has lost its raft snapshot.
var cutKey = []byte("LogCutAt")

// dropOld drops the trailing entries that lie too far back. One of them keeps all later segments in use, whatever
// other copysets have put there. Raft cannot be asked for that: after a start it waits for a new entry.
func (r *Replica) dropOld() error {
	newest := r.snaps.newest()
	if newest == nil {
		return nil
	}
	upTo := min(newest.Index, r.log.LastOld(r.opts.TrailingWithin()))
	first, err := r.log.FirstIndex()
	if err != nil || first == 0 || upTo < first {
		return err
	}
	if err := r.log.SetUint64(cutKey, upTo); err != nil {
		return err
	}
	return r.log.DeleteRange(first, upTo)
}

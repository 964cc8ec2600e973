package copyset

import "github.com/hashicorp/raft"

// minTrailing is how many entries stay at least, unless they are old.
const minTrailing = 16

// setTrailing sets how many entries the snapshot leaves in the log for followers that are a little
// behind. The limit is in bytes, because an entry may have a few hundred bytes or a megabyte.
func (r *Replica) setTrailing(rf *raft.Raft) error {
	first, err := r.log.FirstIndex()
	if err != nil {
		return err
	}
	last, err := r.log.LastIndex()
	if err != nil {
		return err
	}
	bytes := r.log.Bytes()
	if r.opts.TrailingLogs != 0 || bytes <= 0 {
		return nil
	}
	conf := rf.ReloadableConfig()
	keep := float64(r.opts.TrailingBytes()) / float64(bytes)
	conf.TrailingLogs = max(minTrailing, uint64(float64(last-first+1)*keep))
	// One old entry keeps all later segments in use, whatever other copysets have put there.
	if recent, all := r.log.Recent(r.opts.TrailingWithin()); !all {
		conf.TrailingLogs = min(conf.TrailingLogs, recent)
	}
	return rf.ReloadConfig(conf)
}

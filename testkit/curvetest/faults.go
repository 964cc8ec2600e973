package curvetest

import (
	"slices"
	"time"
)

// mdsFailover is how long a standby needs until it serves.
const mdsFailover = 5 * time.Second

// Kill ends the process of a chunkserver.
func (c *Cluster) Kill(chunkserver int) { c.locked(c.store.servers[chunkserver].kill) }

// Restart starts a chunkserver that was killed. It gets the present epochs from the MDS.
func (c *Cluster) Restart(chunkserver int) {
	c.locked(func() {
		s := c.store.servers[chunkserver]
		s.epochs = c.names.epochs()
		s.listen()
	})
}

// Hang stops a chunkserver, like SIGSTOP. It still accepts connections.
func (c *Cluster) Hang(chunkserver int) { c.locked(c.store.servers[chunkserver].hang) }

// Resume lets a chunkserver go on.
func (c *Cluster) Resume(chunkserver int) { c.locked(c.store.servers[chunkserver].resume) }

// Blackhole drops all further requests on the present connections of a chunkserver. New connections work.
func (c *Cluster) Blackhole(chunkserver int) {
	c.locked(func() {
		for conn := range c.store.servers[chunkserver].conns {
			conn.dropping = true
		}
	})
}

// DelayWrites keeps the writes that are sent to a chunkserver from arriving until deliver is called. They
// arrive then even if their connection has ended.
func (c *Cluster) DelayWrites(chunkserver int) (stop, deliver func()) {
	s := c.store.servers[chunkserver]
	var delayed []func()
	c.locked(func() { s.delay = func(arrive func()) { delayed = append(delayed, arrive) } })
	stop = func() { c.locked(func() { s.delay = nil }) }
	return stop, func() {
		stop()
		c.locked(func() {
			for _, arrive := range delayed {
				arrive()
			}
			delayed = nil
		})
	}
}

// HoldLogs keeps all writes that have arrived from taking effect, as slow followers do, or lets them go on.
func (c *Cluster) HoldLogs(hold bool) { c.locked(func() { c.store.logsHeld = hold }) }

// SetOverloaded makes a chunkserver refuse reads and writes as too many, or ends that.
func (c *Cluster) SetOverloaded(chunkserver int, is bool) {
	c.locked(func() { c.store.servers[chunkserver].overloaded = is })
}

// SetCatchingUp makes a chunkserver redirect even where it is named as the leader, or ends that.
func (c *Cluster) SetCatchingUp(chunkserver int, is bool) {
	c.locked(func() { c.store.servers[chunkserver].catchingUp = is })
}

// Lead makes a running chunkserver the leader of some copysets at once, or of all.
func (c *Cluster) Lead(chunkserver int, copysets ...int) {
	c.locked(func() {
		for id, set := range c.store.copysets {
			if len(copysets) == 0 || slices.Contains(copysets, id+1) {
				c.store.setLeader(set, c.store.servers[chunkserver])
			}
		}
	})
}

// FailMDS kills the MDS that leads, or makes it hang. Five seconds later the standby serves or, without one,
// the same MDS again. It knows no clients.
func (c *Cluster) FailMDS(hang bool) {
	c.locked(func() {
		failed := c.mds[c.names.leader]
		c.names.leader = (c.names.leader + 1) % len(c.mds)
		next := c.mds[c.names.leader]
		if hang {
			failed.hang()
		} else {
			failed.kill()
		}
		c.after(mdsFailover, func() {
			next.kill()
			next.listen()
			c.names.restart()
		})
	})
}

// SetClock puts the clock of the MDS ahead of that of its clients, or behind it.
func (c *Cluster) SetClock(ahead time.Duration) { c.locked(func() { c.names.clockAhead = ahead }) }

// SlowDown makes the MDS serve the calls of a method late. Later calls overtake them, as on its threads.
func (c *Cluster) SlowDown(method string, by time.Duration) {
	c.locked(func() { c.mds[c.names.leader].slow = map[string]time.Duration{method: by} })
}

// MostSlowCalls returns how many calls that SlowDown has delayed were ever at the MDS together.
func (c *Cluster) MostSlowCalls() (n int) {
	c.locked(func() { n = c.mds[c.names.leader].mostWaiting })
	return n
}

// LoseAnswers makes the MDS serve the next n calls of a method, and end their connections without an answer.
func (c *Cluster) LoseAnswers(method string, n int) {
	c.locked(func() { c.mds[c.names.leader].losing = map[string]int{method: n} })
}

// SetPoolDenied makes the MDS find no pool for new segments, or ends that.
func (c *Cluster) SetPoolDenied(is bool) { c.locked(func() { c.names.poolDenied = is }) }

// SetPoolsets replaces the poolsets. A volume that names none needs one with the name "default".
func (c *Cluster) SetPoolsets(names ...string) { c.locked(func() { c.names.poolsets = names }) }

// Isolate cuts a chunkserver off from its peers, but not from clients. After one election timeout the next
// chunkserver leads its copysets, and after another one it steps down and joins again. Without lease reads, it serves
// stale data in between.
func (c *Cluster) Isolate(chunkserver int) {
	c.locked(func() { c.store.isolate(c.store.servers[chunkserver], c.store.servers[(chunkserver+1)%Chunkservers]) })
}

// LogEntries counts the entries that the raft logs of all copysets have got.
func (c *Cluster) LogEntries() (n int) {
	c.locked(func() {
		for _, set := range c.store.copysets {
			n += int(set.lastIndex)
		}
	})
	return n
}

// CreateHeldChunks takes the writes that HoldLogs has kept as far as a real server is for a moment: their new chunks exist, but
// have no data yet.
func (c *Cluster) CreateHeldChunks() {
	c.locked(func() {
		for _, set := range c.store.copysets {
			for _, e := range set.log {
				if r := e.write; r != nil && c.store.chunks[r.GetChunk()] == nil {
					c.store.chunks[r.GetChunk()] = c.store.chunkFor(r)
					c.store.chunks[r.GetChunk()].sn = r.GetSn()
				}
			}
		}
	})
}

// Traffic counts the bytes that were written to chunks, and that were read from snapshots.
func (c *Cluster) Traffic() (written, snapshotRead int64) {
	c.locked(func() { written, snapshotRead = c.store.written, c.store.snapshotRead })
	return written, snapshotRead
}

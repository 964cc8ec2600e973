//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
)

// mdsSettled says whether all MDS vote, and have the same metadata.
func (c *cluster) mdsSettled() bool {
	all, _ := c.meta.MDS(c.life) // without an answer there are none
	return len(all) == c.mdsCount && !slices.ContainsFunc(all, func(m backend.MDSInfo) bool {
		return !m.Alive || !m.Voter || m.Applied != all[0].Applied
	})
}

// settle waits until every copyset has a leader and its wanted members, and all have applied its whole log.
func (n *nemesis) settle() (all []backend.CopysetInfo, err error) {
	// The MDS knows only what was reported, so the state must last for longer than a report takes.
	var since time.Time
	var before []uint64
	err = n.await("the cluster settles", func() bool {
		n.replaceIfRefused()
		all, _ = n.meta.Copysets(n.life) // without an answer there are none
		n.checkPools(all)
		known := len(all)
		all = slices.DeleteFunc(all, func(info backend.CopysetInfo) bool {
			_, led := info.Replicas[info.Leader]
			return n.stalled && !led
		})
		var applied []uint64
		for _, info := range all {
			applied = append(applied, info.Applied)
		}
		if known < n.copysets || slices.ContainsFunc(all, n.unsettled) || !slices.Equal(applied, before) || since.IsZero() {
			since, before = time.Now(), applied
		}
		return time.Since(since) > reportEvery*3/2
	})
	if err != nil {
		return nil, fmt.Errorf("%w: %+v", err, all)
	}
	return all, n.await("the MDS settle", n.mdsSettled)
}

func (n *nemesis) unsettled(info backend.CopysetInfo) bool {
	leader, led := info.Replicas[info.Leader]
	if !led || leader.Applied+1 != leader.LogEnd || !slices.Equal(slices.Sorted(slices.Values(leader.Voters)), slices.Sorted(slices.Values(info.Peers))) {
		return true
	}
	return slices.ContainsFunc(info.Peers, func(id backend.ServerID) bool {
		r, m := info.Replicas[id], n.server(id)
		return m == nil || !m.serves() || r.State != backend.ReplicaOK || r.Leader != info.Leader || r.Applied != leader.Applied || r.LogEnd != leader.LogEnd
	})
}

// snapshotAll asks every chunkserver for a raft snapshot of a copyset, in the background.
func (n *nemesis) snapshotAll(copyset backend.CopysetID) {
	for _, m := range n.servers {
		n.operate(func(ctx context.Context) error { return n.operator.Snapshot(ctx, m.id(), copyset) })
	}
}

// onSettled runs a command for each replica of the settled cluster, and begins anew if the cluster has moved on
// meanwhile.
func (n *nemesis) onSettled(what string, command func(*machine, backend.CopysetID) error) (all []backend.CopysetInfo, err error) {
	for end := time.Now().Add(settleTime); ; {
		if all, err = n.settle(); err != nil {
			return nil, err
		}
		for _, info := range all {
			for _, id := range info.Peers {
				err = errors.Join(err, command(n.server(id), info.ID))
			}
		}
		if err == nil {
			return all, nil
		}
		passes := errors.Is(err, backend.ErrBusy) || errors.Is(err, backend.ErrNoCopyset) || errors.Is(err, backend.ErrUnreachable)
		if !passes || time.Now().After(end) {
			return nil, fmt.Errorf("%s: %w", what, err)
		}
	}
}

// checkpoint has all replicas sync their chunks.
func (n *nemesis) checkpoint() error {
	_, err := n.onSettled("raft snapshots", n.takeSnapshot)
	return err
}

func (n *nemesis) takeSnapshot(m *machine, copyset backend.CopysetID) error {
	return n.operator.Snapshot(n.life, m.id(), copyset)
}

// scrubRotten has the chunkservers whose disks have rotted read all their data, as they do once a week. They restart
// first, since a scrub trusts the checksums that are in memory. Lost files must be noticed without a scrub.
func (n *nemesis) scrubRotten() error {
	if len(n.rotten) == 0 {
		return nil
	}
	for _, m := range n.rotten {
		m.stop(false)
		m.start()
	}
	_, err := n.onSettled("scrub", func(m *machine, copyset backend.CopysetID) error {
		if !slices.Contains(n.rotten, m) {
			return nil
		}
		found, err := n.operator.Scrub(n.life, m.id(), copyset)
		if err == nil && found.GetRepaired() != found.GetDamaged() {
			err = fmt.Errorf("%s cannot repair %v: %v", m.host, copyset, found)
		}
		return err
	})
	return err
}

// compareReplicas has the chunks synced, cuts the power, and compares the files of all replicas of every chunk.
func (n *nemesis) compareReplicas() error {
	var all []backend.CopysetInfo
	chunks := map[backend.ChunkID]backend.OwnedChunk{}
	for quiet, end := false, time.Now().Add(settleTime); !quiet; { // merges and purges may still begin
		if time.Now().After(end) {
			return fmt.Errorf("the copysets still apply entries %v after the last request", settleTime)
		}
		var err error
		if all, err = n.onSettled("raft snapshots", n.takeSnapshot); err != nil {
			return err
		}
		clear(chunks)
		for _, info := range all {
			listed, err := n.operator.List(n.life, info.ID, 0, backend.MaxLayeredChunk)
			if err != nil {
				return fmt.Errorf("list %v: %w", info.ID, err)
			}
			for _, chunk := range listed {
				chunks[chunk.ID] = chunk
			}
		}
		quiet = !slices.ContainsFunc(all, n.hasMovedOn)
	}
	listed := map[*machine][]backend.ChunkID{}
	for _, m := range n.servers {
		if m.serves() {
			listed[m] = m.process.Load().listedChunks()
		}
	}
	for _, m := range n.machines() {
		m.stop(true)
	}
	files := map[backend.ServerID]map[backend.ChunkID][]byte{}
	for _, m := range n.servers {
		held := maps.Clone(chunks)
		maps.DeleteFunc(held, func(_ backend.ChunkID, chunk backend.OwnedChunk) bool {
			return !slices.ContainsFunc(all, func(info backend.CopysetInfo) bool {
				return info.ID == chunk.Copyset && slices.Contains(info.Peers, m.id())
			})
		})
		var err error
		if files[m.id()], err = m.readChunks(held); err != nil {
			return fmt.Errorf("%s: %w", m.host, err)
		}
		if n.stalled { // a chunkserver keeps its orphaned files while one of its replicas has no leader
			maps.DeleteFunc(files[m.id()], func(id backend.ChunkID, _ []byte) bool { return !slices.Contains(listed[m], id) })
		}
	}
	for _, info := range all {
		for i, id := range info.Peers {
			next := info.Peers[(i+1)%len(info.Peers)]
			for file, data := range files[id] {
				if chunks[file&backend.MaxLayeredChunk].Copyset == info.ID && !bytes.Equal(data, files[next][file]) {
					return fmt.Errorf("%w: %v on %v and on %v, in %s", errReplicasDiffer, file, id, next, difference(data, files[next][file]))
				}
			}
		}
	}
	return nil
}

// difference describes where two files differ, which end with zeros that are left out.
func difference(a, b []byte) string {
	a, b = append(a, make([]byte, chunkBytes-len(a))...), append(b, make([]byte, chunkBytes-len(b))...)
	var blocks []int
	count := 0
	for i := range a {
		if a[i] != b[i] {
			blocks, count = append(blocks, i/blockBytes), count+1
		}
	}
	return fmt.Sprintf("%d bytes of blocks %v", count, slices.Compact(blocks))
}

// hasMovedOn says whether a replica has got entries since the MDS described the copyset.
func (n *nemesis) hasMovedOn(info backend.CopysetInfo) bool {
	return slices.ContainsFunc(info.Peers, func(id backend.ServerID) bool {
		node := n.record.node(n.server(id), info.ID)
		return node == nil || node.LastIndex() != info.Replicas[id].Applied
	})
}

// readChunks returns the content of some chunks and their layers, without the zeros at the end.
func (m *machine) readChunks(chunks map[backend.ChunkID]backend.OwnedChunk) (map[backend.ChunkID][]byte, error) {
	if len(chunks) == 0 {
		return nil, nil
	}
	store, err := chunkstore.Open(m.disk.direct(), chunksDir, chunkstore.Options{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, err
	}
	defer store.Close()
	files := map[backend.ChunkID][]byte{}
	for _, file := range m.disk.chunkFiles() {
		id, _ := chunkOfFile(file)
		chunk, wanted := chunks[id&backend.MaxLayeredChunk]
		if !wanted {
			continue
		}
		data, end := make([]byte, chunkBytes), 0
		chunk.ID = id
		_, err := store.Blocks(context.Background(), chunk.ChunkRef, chunk.Volume, 0, chunkBytes/blockBytes, nil, false, func(block int, p []byte) error {
			copy(data[block*blockBytes:], p)
			if !backup(p).Empty(0, int64(len(p))) {
				end = (block + 1) * blockBytes
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("%v: %w", id, err)
		}
		files[id] = data[:end]
	}
	return files, nil
}

package curvetest

import (
	"bytes"
	"cmp"
	"maps"
	"net"
	"slices"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

const electionTime = 2 * time.Second

// store is the chunkservers with their copysets and chunks.
type store struct {
	cluster  *Cluster
	servers  []*chunkserver
	copysets []*copyset
	chunks   map[uint64]*chunk
	logsHeld bool
	// written and snapshotRead count bytes.
	written, snapshotRead int64
}

type chunkserver struct {
	*server
	epochs                 map[uint64]uint64 // by volume
	overloaded, catchingUp bool
	// delay gets the arrival of each write; nil if writes arrive at once.
	delay func(arrive func())
}

type copyset struct {
	leader *chunkserver // nil for none
	// log has the entries that are not applied yet.
	log      []*entry
	electing bool
	// lastIndex is that of the last entry that was applied.
	lastIndex uint64
	// applied is the index of the last entry that has succeeded while each server led.
	applied map[*chunkserver]uint64
	// isolated is a leader that cannot reach its followers, and has not noticed yet; nil for none.
	isolated *isolatedLeader
}

type entry struct {
	apply func() (code int32, payload []byte)
	call  *call                 // nil once it is answered
	write *curvepb.ChunkRequest // nil for a read
}

type chunk struct {
	sn     uint64
	blocks map[uint32][]byte // by offset
	// leastSN is the sn of its volume when a snapshot was last deleted.
	leastSN uint64
	// before is the chunk as it was when a write raised its sn above that; nil if none has.
	before *chunk
	// unwritten is the byte in all blocks that were never written.
	unwritten byte
	// source has the blocks that were not written, from sourceOffset on; "" for none.
	source       string
	sourceOffset uint64
}

func status(code int32) *curvepb.StatusResponse { return &curvepb.StatusResponse{Status: &code} }

func (st *store) init(c *Cluster) {
	st.cluster, st.chunks = c, make(map[uint64]*chunk)
	for range Chunkservers {
		s := &chunkserver{epochs: make(map[uint64]uint64)}
		request := decoding(func(r *curvepb.ChunkRequest, c *call) { st.arrive(s, r, c) })
		h := handlers{
			curvepb.GetLeader:    decoding(st.getLeader),
			curvepb.ReadChunk:    request,
			curvepb.ReadSnapshot: request,
			curvepb.GetChunkInfo: answering(func(r *curvepb.ChunkInfoRequest) proto.Message { return st.chunkInfo(s, r) }),
			curvepb.WriteChunk: func(c *call) {
				if s.delay == nil {
					request(c)
					return
				}
				process := s.listener
				s.delay(func() {
					if s.listener == process { // no connection outlives its process
						request(c)
					}
				})
			},
		}
		if c.release.Has(curvepb.Epochs) {
			h[curvepb.UpdateEpoch] = answering(s.updateEpoch)
		}
		s.server = c.newServer(h)
		st.servers = append(st.servers, s)
	}
	for i := range Copysets {
		st.copysets = append(st.copysets, &copyset{leader: st.servers[i%Chunkservers], applied: make(map[*chunkserver]uint64)})
	}
}

func (st *store) locations() (all []*curvepb.Location) {
	for i, s := range st.servers {
		ip, text, _ := net.SplitHostPort(s.address)
		port, _ := strconv.Atoi(text)
		all = append(all, &curvepb.Location{Id: new(uint32(i + 1)), Ip: &ip, Port: new(uint32(port)), ExternalIp: &ip})
	}
	return all
}

func (st *store) copyset(inPool, id uint32) *copyset {
	if inPool != pool || id < 1 || id > Copysets {
		return nil
	}
	return st.copysets[id-1]
}

func (st *store) active() []*chunkserver {
	return slices.DeleteFunc(slices.Clone(st.servers), func(s *chunkserver) bool { return !s.active() })
}

func (st *store) works(set *copyset) bool {
	return set.leader != nil && set.leader.active() && len(st.active()) > Chunkservers/2
}

// advance applies the logs of the copysets that work, and begins elections in the others.
func (st *store) advance() {
	for _, set := range st.copysets {
		if set.leader != nil && set.leader.listener == nil {
			st.setLeader(set, nil)
		}
		switch {
		case st.cluster.closed:
		case st.works(set) && !st.logsHeld:
			set.applyLog()
		case !st.works(set) && !set.electing && (set.leader != nil || len(st.active()) > Chunkservers/2):
			set.electing = true
			st.cluster.after(electionTime, func() { st.elect(set) })
		}
	}
}

func (set *copyset) applyLog() {
	for _, e := range set.log {
		set.lastIndex++
		if code, payload := e.apply(); e.call != nil {
			if code == curvepb.OK {
				set.applied[set.leader] = set.lastIndex
			}
			e.call.answer(&curvepb.ChunkResponse{Status: &code, AppliedIndex: new(set.lastIndex)}, payload)
		}
	}
	set.log = nil
}

func (st *store) elect(set *copyset) {
	set.electing = false
	if active := st.active(); len(active) <= Chunkservers/2 {
		st.setLeader(set, nil)
	} else if !st.works(set) {
		st.setLeader(set, active[st.cluster.random.IntN(len(active))])
	}
}

// setLeader answers what is in the log with "redirected". A new leader applies a part of it before it serves.
func (st *store) setLeader(set *copyset, leader *chunkserver) {
	if set.leader == leader {
		return
	}
	for _, e := range set.log {
		if e.call != nil {
			e.call.answer(status(curvepb.Redirected), nil)
			e.call = nil
		}
	}
	set.leader = leader
	if leader != nil {
		if st.cluster.opts.Seed != 0 {
			set.log = set.log[:st.cluster.random.IntN(len(set.log)+1)]
		}
		set.applyLog()
	}
}

func (st *store) getLeader(r *curvepb.LeaderRequest, c *call) {
	switch set := st.copyset(r.GetPool(), r.GetCopyset()); {
	case set == nil:
		c.refuse(curvepb.LeaderNoCopyset, "No nodes in group")
	case set.leader == nil:
		c.refuse(curvepb.LeaderUnknown, "Unknown leader")
	default:
		c.answer(&curvepb.LeaderResponse{Leader: &curvepb.Peer{Address: new(set.leader.address + ":0")}}, nil)
	}
}

func (s *chunkserver) updateEpoch(r *curvepb.EpochRequest) proto.Message {
	if s.epochs[r.GetFileId()] > r.GetEpoch() {
		return status(curvepb.WrongEpoch)
	}
	s.epochs[r.GetFileId()] = r.GetEpoch()
	return status(curvepb.OK)
}

func (st *store) arrive(s *chunkserver, r *curvepb.ChunkRequest, c *call) {
	set := st.copyset(r.GetPool(), r.GetCopyset())
	epoch, told := s.epochs[r.GetFileId()]
	switch isWrite := r.GetOp() == curvepb.OpWrite; {
	case s.overloaded:
		c.answer(status(curvepb.Overloaded), nil)
	case isWrite && told && r.FileId != nil && r.Epoch != nil && r.GetEpoch() != epoch:
		c.answer(status(curvepb.WrongEpoch), nil)
	case (r.GetOffset()|r.GetSize())%blockSize != 0 || uint64(r.GetOffset())+uint64(r.GetSize()) > chunkSize:
		c.answer(status(curvepb.Invalid), nil)
	case set == nil:
		c.answer(status(curvepb.NoCopyset), nil)
	case set.isolated != nil && set.isolated.server == s:
		st.serveIsolated(set, r, c)
	case set.leader != s || s.catchingUp:
		c.answer(status(curvepb.Redirected), nil)
	case isWrite && len(c.payload) != int(r.GetSize()):
		st.cluster.t.Errorf("a write of %d bytes has a payload of %d: this ends every real chunkserver of the copyset", r.GetSize(), len(c.payload))
	case isWrite:
		set.log = append(set.log, &entry{apply: func() (int32, []byte) { return st.write(r, c.payload), nil }, call: c, write: r})
	case r.GetOp() == curvepb.OpReadSnapshot:
		set.log = append(set.log, &entry{apply: func() (int32, []byte) { return st.readSnapshot(r) }, call: c})
	case st.cluster.release.LeaseReads, set.hasApplied(s, r):
		code, data := st.read(r)
		c.answer(&curvepb.ChunkResponse{Status: &code, AppliedIndex: new(set.applied[s])}, data)
	default:
		set.log = append(set.log, &entry{apply: func() (int32, []byte) { return st.read(r) }, call: c})
	}
}

// hasApplied says whether a read names an index that a server has applied.
func (set *copyset) hasApplied(s *chunkserver, r *curvepb.ChunkRequest) bool {
	return r.AppliedIndex != nil && r.GetAppliedIndex() <= set.applied[s]
}

func (st *store) chunkFor(r *curvepb.ChunkRequest) *chunk {
	if existing := st.chunks[r.GetChunk()]; existing != nil {
		return existing
	}
	ch := &chunk{blocks: make(map[uint32][]byte), source: r.GetCloneSource(), sourceOffset: r.GetCloneOffset()}
	if ch.source == "" && !st.cluster.release.ClearsChunks {
		ch.unwritten = Stale
	}
	return ch
}

// clone returns a copy that later writes do not change.
func (ch *chunk) clone() *chunk {
	copied := *ch
	copied.blocks = maps.Clone(ch.blocks)
	return &copied
}

func (st *store) write(r *curvepb.ChunkRequest, payload []byte) int32 {
	ch := st.chunkFor(r)
	switch {
	case r.GetSn() == 0:
		return curvepb.Failed
	case r.GetSn() < max(ch.sn, ch.leastSN):
		return curvepb.OldSN
	case r.GetSn() > max(ch.sn, ch.leastSN) && ch.sn != 0:
		ch.before = ch.clone()
	}
	ch.sn, st.chunks[r.GetChunk()] = r.GetSn(), ch
	st.written += int64(len(payload))
	if len(payload) == chunkSize && ch.source == "" && bytes.Count(payload, []byte{0}) == chunkSize { // it then takes no memory
		ch.unwritten, ch.blocks = 0, make(map[uint32][]byte)
		return curvepb.OK
	}
	for i := uint32(0); i < r.GetSize(); i += blockSize {
		ch.blocks[r.GetOffset()+i] = payload[i : i+blockSize]
	}
	return curvepb.OK
}

func (st *store) read(r *curvepb.ChunkRequest) (code int32, data []byte) {
	if st.chunks[r.GetChunk()] == nil && r.CloneSource == nil {
		return curvepb.NoChunk, nil
	}
	return st.readFrom(st.chunkFor(r), r)
}

func (st *store) readSnapshot(r *curvepb.ChunkRequest) (code int32, data []byte) {
	ch := st.chunks[r.GetChunk()]
	if ch != nil && ch.sn != r.GetSn() {
		ch = ch.before
	}
	if ch == nil || ch.sn != r.GetSn() {
		return curvepb.NoChunk, nil
	}
	st.snapshotRead += int64(r.GetSize())
	return st.readFrom(ch, r)
}

// chunkInfo is answered by a server that believes that it leads.
func (st *store) chunkInfo(s *chunkserver, r *curvepb.ChunkInfoRequest) proto.Message {
	set, data := st.copyset(r.GetPool(), r.GetCopyset()), st
	switch {
	case set == nil:
		return status(curvepb.NoCopyset)
	case set.isolated != nil && set.isolated.server == s:
		data = set.isolated.data
	case set.leader != s || s.catchingUp:
		return status(curvepb.Redirected)
	}
	answer := &curvepb.ChunkInfoResponse{Status: new(int32(curvepb.OK))}
	for ch := data.chunks[r.GetChunk()]; ch != nil; ch = ch.before {
		answer.Sns = append(answer.Sns, ch.sn)
	}
	return answer
}

func (st *store) readFrom(ch *chunk, r *curvepb.ChunkRequest) (code int32, data []byte) {
	source := st.chunks[st.cluster.names.chunkAt(ch.source, ch.sourceOffset)]
	data = bytes.Repeat([]byte{cmp.Or(source, ch).unwritten}, int(r.GetSize()))
	for i := uint32(0); i < r.GetSize(); i += blockSize {
		block := ch.blocks[r.GetOffset()+i]
		if block == nil && source != nil {
			block = source.blocks[r.GetOffset()+i]
		}
		copy(data[i:], block)
	}
	return curvepb.OK, data
}

package curvetest

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// These are the calls of the MDS for volumes that are in use: clients, epochs, segments, snapshots and clones.

// freeDelay is how long the chunks of a segment stay after it was freed.
const freeDelay = 10 * time.Second

// deletionTime is how long the MDS takes to delete a snapshot.
const deletionTime = 50 * time.Millisecond

// leaseTime is how often clients must refresh their session.
const leaseTime = 5 * time.Second

type client struct {
	ip   string
	port uint32
}

type listing struct {
	version string
	seen    time.Time
}

func (n *namespace) listed(at string) map[client]listing {
	maps.DeleteFunc(n.clients[at], func(_ client, l listing) bool { return time.Since(l.seen) > clientExpiry })
	return n.clients[at]
}

func (n *namespace) open(r *curvepb.OpenRequest) proto.Message {
	f, code := n.find(r)
	if f != nil && f.GetType() != curvepb.TypeVolume {
		return status(curvepb.NotSupported)
	}
	answer := &curvepb.OpenResponse{Status: &code, File: f.described(), Lease: &curvepb.Lease{Microseconds: new(uint32(leaseTime.Microseconds()))}}
	if f.described().GetState() == curvepb.StateLazyClone && f.GetCloneSource() != "" {
		source := n.files[f.GetCloneSource()]
		if source == nil {
			return status(curvepb.NotFound)
		}
		answer.Source = &curvepb.SourceSegments{SegmentSize: new(uint64(segmentSize)), Offsets: slices.Sorted(maps.Keys(source.segments))}
	}
	return answer
}

func (n *namespace) refresh(r *curvepb.RefreshRequest) proto.Message {
	f, code := n.find(r)
	if f != nil {
		if n.clients[r.GetPath()] == nil || n.cluster.opts.Release == "1.0" { // whose list has one place
			n.clients[r.GetPath()] = make(map[client]listing)
		}
		n.clients[r.GetPath()][client{cmp.Or(r.GetIp(), "127.0.0.1"), r.GetPort()}] = listing{r.GetVersion(), time.Now()}
	}
	return &curvepb.RefreshResponse{Status: &code, File: f.described()}
}

func (n *namespace) close(r *curvepb.CloseRequest) int32 {
	f, code := n.find(r)
	if f != nil {
		delete(n.clients[r.GetPath()], client{r.GetIp(), r.GetPort()})
	}
	return code
}

func (n *namespace) findClients(r *curvepb.PathRequest) proto.Message {
	listed := n.listed(r.GetPath())
	if listed == nil {
		return status(curvepb.NotFound)
	}
	answer := &curvepb.ClientsResponse{Status: new(int32(curvepb.OK))}
	for _, c := range slices.SortedFunc(maps.Keys(listed), func(a, b client) int { return cmp.Compare(a.port, b.port) }) {
		answer.Clients = append(answer.Clients, &curvepb.Client{Ip: &c.ip, Port: &c.port})
	}
	return answer
}

func (n *namespace) increaseEpoch(r *curvepb.FileRequest) proto.Message {
	f, code := n.find(r)
	if f == nil {
		return status(code)
	}
	f.Epoch = new(f.GetEpoch() + 1)
	return &curvepb.FileResponse{Status: &code, File: f.File, Chunkservers: n.cluster.store.locations()}
}

func (n *namespace) epochs() map[uint64]uint64 {
	all := make(map[uint64]uint64)
	for _, f := range n.files {
		if f.Epoch != nil {
			all[f.GetId()] = f.GetEpoch()
		}
	}
	return all
}

func (n *namespace) getAllocated(r *curvepb.PathRequest) proto.Message {
	f := n.files[r.GetPath()]
	if f == nil {
		return status(curvepb.NotFound)
	}
	return &curvepb.AllocatedResponse{Status: new(int32(curvepb.OK)), Bytes: new(uint64(len(f.segments)) * segmentSize)}
}

func (n *namespace) getSegment(r *curvepb.SegmentRequest) proto.Message {
	f, code := n.find(r)
	switch off := r.GetOffset(); {
	case f == nil:
		return status(code)
	case r.GetAllocate() && r.Epoch != nil && r.GetEpoch() < f.GetEpoch():
		return status(curvepb.OldEpoch)
	case off%segmentSize != 0 || off >= f.GetLength():
		return status(curvepb.BadArgument)
	case f.segments[off] == nil && !r.GetAllocate():
		return status(curvepb.NotAllocated)
	case f.segments[off] == nil && n.poolDenied:
		return status(curvepb.CannotPlace)
	case f.segments[off] == nil:
		n.allocate(f, off)
	}
	return &curvepb.SegmentResponse{Status: &code, Segment: &curvepb.Segment{Pool: new(uint32(pool)), Offset: r.Offset, Chunks: f.segments[r.GetOffset()]}}
}

// allocate gives chunks to the segment at an offset, unless it has them.
func (n *namespace) allocate(f *file, off uint64) {
	for len(f.segments[off]) < segmentSize/chunkSize {
		n.lastChunk++
		f.segments[off] = append(f.segments[off], &curvepb.Chunk{Id: new(n.lastChunk), Copyset: new(uint32(n.lastChunk%Copysets + 1))})
	}
}

// chunkAt returns the id of the chunk at an offset of a volume that is not striped, 0 for none.
func (n *namespace) chunkAt(at string, off uint64) uint64 {
	if f := n.files[at]; f != nil && f.segments[off-off%segmentSize] != nil {
		return f.segments[off-off%segmentSize][off%segmentSize/chunkSize].GetId()
	}
	return 0
}

func (n *namespace) freeSegment(r *curvepb.FreeSegmentRequest) int32 {
	f, code := n.find(r)
	switch {
	case f == nil:
		return code
	case f.segments[r.GetOffset()] == nil:
		return curvepb.NotAllocated
	case f.snapshot != nil:
		return curvepb.HasSnapshot
	}
	chunks := f.segments[r.GetOffset()]
	delete(f.segments, r.GetOffset())
	n.cluster.after(freeDelay, func() {
		for _, c := range chunks {
			delete(n.cluster.store.chunks, c.GetId())
		}
	})
	return curvepb.OK
}

func (n *namespace) createSnapshot(r *curvepb.FileRequest) proto.Message {
	f, code := n.find(r)
	if f != nil {
		code = n.snapshot(r.GetPath(), f)
	}
	if code != curvepb.OK && code != curvepb.HasSnapshot {
		return status(code)
	}
	return &curvepb.FileResponse{Status: &code, File: f.snapshot}
}

// snapshot gives a volume its one snapshot.
func (n *namespace) snapshot(at string, f *file) int32 {
	if time.Since(n.started) < clientExpiry {
		return curvepb.TooEarly
	}
	for _, l := range n.listed(at) {
		if l.version < "0.0.5.3" {
			return curvepb.OldClient
		}
	}
	if f.snapshot != nil {
		return curvepb.HasSnapshot
	}
	f.snapshot = &curvepb.File{Sn: f.Sn, Length: f.Length, Created: new(uint64(time.Now().Add(n.clockAhead).UnixMicro()))}
	f.Sn = new(f.GetSn() + 1)
	return curvepb.OK
}

func (n *namespace) listSnapshots(r *curvepb.SnapshotsRequest) proto.Message {
	f, code := n.find(r)
	answer := &curvepb.ListResponse{Status: &code}
	if f != nil && f.snapshot != nil && slices.Contains(r.Sns, f.snapshot.GetSn()) {
		answer.Files = append(answer.Files, f.snapshot)
	}
	return answer
}

func (n *namespace) deleteSnapshot(r *curvepb.DeleteSnapshotRequest) int32 {
	f, code := n.find(r)
	switch {
	case f == nil:
		return code
	case f.snapshot == nil || f.snapshot.GetSn() != r.GetSn():
		return curvepb.NoSuchSnapshot
	case f.snapshot.GetState() == curvepb.StatePurging:
		return curvepb.BeingDeleted
	}
	f.snapshot.State = new(int32(curvepb.StatePurging))
	n.cluster.after(deletionTime, func() { n.dropSnapshot(f) })
	return curvepb.OK
}

// dropSnapshot deletes what the chunks of a volume keep for its snapshot. They refuse the snapshot's sn from then on.
func (n *namespace) dropSnapshot(f *file) {
	for _, chunks := range f.segments {
		for _, c := range chunks {
			if ch := n.cluster.store.chunks[c.GetId()]; ch != nil {
				ch.before, ch.leastSN = nil, f.GetSn()
			}
		}
	}
	f.snapshot = nil
}

func (n *namespace) createClone(r *curvepb.CloneRequest) int32 {
	code := n.checkDirectories(r, r.GetPath())
	if code == curvepb.OK {
		f := n.add(r.GetPath(), r.GetOwner(), curvepb.TypeVolume)
		f.Length, f.CloneSource, f.State = r.Length, r.Source, new(int32(curvepb.StateCloning))
	}
	return code
}

func (n *namespace) setCloneState(r *curvepb.StateRequest) int32 {
	f, code := n.find(r)
	if f != nil {
		f.State = r.State
	}
	return code
}

func (n *namespace) getCopysets(r *curvepb.CopysetsRequest) proto.Message {
	answer := &curvepb.CopysetsResponse{Status: new(int32(0))}
	for _, id := range r.Copysets {
		if n.cluster.store.copyset(r.GetPool(), id) == nil {
			answer.Status = new(int32(-11))
			break
		}
		answer.Copysets = append(answer.Copysets, &curvepb.Copyset{Id: &id, Chunkservers: n.listedMembers()})
	}
	return answer
}

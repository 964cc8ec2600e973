package curvetest

import (
	"bytes"
	"fmt"
	"time"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

// Client is Curve's own client, with a volume open. It keeps the epoch of its open, and learns a new sn only by Refresh.
type Client struct {
	Tools
	path string
	file *curvepb.File
}

// Open opens a volume as Curve's client does. The client is not listed before its first Refresh.
func (t Tools) Open(path string) *Client {
	t.T.Helper()
	return &Client{t, path, t.describe(path)}
}

// OpenWithoutEpoch is Open for a client whose writes no chunkserver checks.
func (t Tools) OpenWithoutEpoch(path string) *Client {
	c := t.Open(path)
	c.file.Epoch = nil
	return c
}

func (t Tools) describe(path string) *curvepb.File {
	t.T.Helper()
	var answer curvepb.FileResponse
	t.call(t.MDS, &brpc.Call{Method: curvepb.GetFileInfo, Request: &curvepb.FileRequest{Path: &path}, Response: &answer})
	return answer.File
}

// Refresh lists the client for 50 seconds, and fetches the sn.
func (c *Client) Refresh() {
	c.T.Helper()
	c.Hold(c.path)
	c.file.Sn = c.describe(c.path).Sn
}

// Close takes the client out of the list.
func (c *Client) Close() { c.Release(c.path) }

// Put fills the block at an offset with a byte, and says whether the chunkserver has accepted that.
func (c *Client) Put(off int64, b byte) bool {
	c.T.Helper()
	return c.PutAt("", off, b)
}

// PutAt is Put at one chunkserver, or for "" at the leader.
func (c *Client) PutAt(chunkserver string, off int64, b byte) bool {
	c.T.Helper()
	r, servers := c.locate(c.path, off)
	if chunkserver != "" {
		servers = []string{chunkserver}
	}
	r.Op, r.Sn, r.FileId, r.Epoch = new(int32(curvepb.OpWrite)), c.file.Sn, c.file.Id, c.file.Epoch
	return c.atLeader(servers, func() *brpc.Call {
		return &brpc.Call{Method: curvepb.WriteChunk, Request: r, Response: new(curvepb.ChunkResponse), Payload: bytes.Repeat([]byte{b}, blockSize)}
	}) == curvepb.OK
}

// locate allocates the block at an offset of a volume without stripes. It returns a request for it, and its chunkservers.
func (t Tools) locate(path string, off int64) (r *curvepb.ChunkRequest, servers []string) {
	t.T.Helper()
	var segment curvepb.SegmentResponse
	var copysets curvepb.CopysetsResponse
	t.call(t.MDS, &brpc.Call{Method: curvepb.GetSegment, Response: &segment,
		Request: &curvepb.SegmentRequest{Path: &path, Offset: new(uint64(off - off%segmentSize)), Allocate: new(true)}})
	inPool, chunk := segment.Segment.Pool, segment.Segment.Chunks[off%segmentSize/chunkSize]
	t.call(t.MDS, &brpc.Call{Method: curvepb.GetCopysets, Request: &curvepb.CopysetsRequest{Pool: inPool, Copysets: []uint32{*chunk.Copyset}}, Response: &copysets})
	for _, s := range copysets.Copysets[0].Chunkservers {
		servers = append(servers, fmt.Sprint(s.GetExternalIp(), ":", s.GetPort()))
	}
	return &curvepb.ChunkRequest{Pool: inPool, Copyset: chunk.Copyset, Chunk: chunk.Id, Offset: new(uint32(off % chunkSize)), Size: new(uint32(blockSize))}, servers
}

// atLeader makes a call at each server until one leads, and returns its status. Without a leader, that is the last refusal.
func (t Tools) atLeader(servers []string, newCall func() *brpc.Call) int32 {
	outcome := int32(curvepb.Redirected)
	for _, address := range servers {
		switch code, err := t.try([]string{address}, newCall()); {
		case err != nil, code == curvepb.Redirected:
		case code == curvepb.WrongEpoch: // which a follower answers too
			outcome = code
		default:
			return code
		}
	}
	return outcome
}

// HasSnapshot says whether a volume has a snapshot at the MDS.
func (t Tools) HasSnapshot(path string) bool {
	t.T.Helper()
	var answer curvepb.ListResponse
	request := &curvepb.SnapshotsRequest{Path: &path, Sns: []uint64{t.describe(path).GetSn() - 1}}
	t.call(t.MDS, &brpc.Call{Method: curvepb.ListSnapshots, Request: request, Response: &answer})
	return len(answer.Files) > 0
}

// DeleteSnapshot returns when the snapshot of a volume at the MDS is gone.
func (t Tools) DeleteSnapshot(path string) {
	t.T.Helper()
	t.callMDS(curvepb.DeleteSnapshot, &curvepb.DeleteSnapshotRequest{Path: &path, Sn: new(t.describe(path).GetSn() - 1)})
	for t.HasSnapshot(path) {
		time.Sleep(deletionTime)
	}
}

// ServerGetsSnapshot makes the call with which Curve's snapshot server begins, and says whether it would go on. It does so
// also with a snapshot that is there already.
func (t Tools) ServerGetsSnapshot(path string) bool {
	code, _ := t.try(t.MDS, &brpc.Call{Method: curvepb.CreateSnapshot, Request: &curvepb.FileRequest{Path: &path}, Response: new(curvepb.FileResponse)})
	return code == curvepb.OK || code == curvepb.HasSnapshot
}

// Create creates a volume of 10 GiB that belongs to root, as Curve's tools do: it has no epoch.
func (t Tools) Create(path string) {
	t.T.Helper()
	t.callMDS(curvepb.CreateFile, &curvepb.CreateRequest{Path: &path, Type: new(int32(curvepb.TypeVolume)), Length: new(uint64(minLength))})
}

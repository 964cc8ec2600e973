package curvetest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
	"github.com/opencurve/curve-nbd/testkit/virtual"
)

// Tools does what Curve's own client and tools do to a cluster, real or not, as root. A call that fails ends
// the test.
type Tools struct {
	T   testing.TB
	MDS []string
}

// try makes a call at the first server that accepts a connection, and returns its status.
func (t Tools) try(addresses []string, call *brpc.Call) (int32, error) {
	curvepb.Sign(call.Request, curvepb.Root, RootPassword, time.Now())
	for _, address := range addresses {
		raw, err := virtual.Dial(t.T.Context(), address)
		if err != nil {
			continue
		}
		conn := brpc.NewConn(raw)
		defer conn.Close()
		err = conn.Do(t.T.Context(), call)
		return call.Response.(interface{ GetStatus() int32 }).GetStatus(), err
	}
	return 0, fmt.Errorf("no server of CurveBS is at %v", addresses)
}

// call makes a call that must succeed.
func (t Tools) call(addresses []string, call *brpc.Call) {
	t.T.Helper()
	if code, err := t.try(addresses, call); err != nil || code != curvepb.OK {
		t.T.Fatalf("%s of %v: status %d, %v", call.Method.Name, call.Request, code, err)
	}
}

func (t Tools) callMDS(method brpc.Method, request proto.Message) {
	t.T.Helper()
	t.call(t.MDS, &brpc.Call{Method: method, Request: request, Response: new(curvepb.StatusResponse)})
}

// The address of the client that Hold and Release act as.
const foreignIP, foreignPort = "127.0.0.1", 9000

// Hold puts Curve's client, as 127.0.0.1:9000, into the list of a volume for 50 seconds.
func (t Tools) Hold(path string) {
	t.T.Helper()
	t.callMDS(curvepb.RefreshSession, &curvepb.RefreshRequest{Path: &path, Token: new(""), Version: new("2.5.0"), Ip: new(foreignIP), Port: new(uint32(foreignPort))})
}

// Release takes it out again.
func (t Tools) Release(path string) {
	t.T.Helper()
	t.callMDS(curvepb.CloseFile, &curvepb.CloseRequest{Path: &path, Token: new(""), Ip: new(foreignIP), Port: new(uint32(foreignPort))})
}

// RaiseEpoch raises the epoch of a volume at the MDS only.
func (t Tools) RaiseEpoch(path string) {
	t.T.Helper()
	t.callMDS(curvepb.IncreaseEpoch, &curvepb.FileRequest{Path: &path})
}

// Remove moves a volume to the recycle bin.
func (t Tools) Remove(path string) {
	t.T.Helper()
	t.callMDS(curvepb.DeleteFile, &curvepb.DeleteRequest{Path: &path})
}

// FreeSegment frees the segment at an offset, as Curve's client does after trims.
func (t Tools) FreeSegment(path string, off int64) {
	t.T.Helper()
	t.callMDS(curvepb.FreeSegment, &curvepb.FreeSegmentRequest{Path: &path, Offset: new(uint64(off))})
}

// Snapshot begins a snapshot. The volume cannot be removed afterwards.
func (t Tools) Snapshot(path string) {
	t.T.Helper()
	t.callMDS(curvepb.CreateSnapshot, &curvepb.FileRequest{Path: &path})
}

// BeginClone creates a clone of 10 GiB that belongs to root, and cannot be used yet.
func (t Tools) BeginClone(source, path string) {
	t.T.Helper()
	t.callMDS(curvepb.CreateClone, &curvepb.CloneRequest{Path: &path, Source: &source, Type: new(int32(curvepb.TypeVolume)),
		Length: new(uint64(minLength)), Sn: new(uint64(1)), ChunkSize: new(uint32(chunkSize))})
}

// FinishLazyClone lets the clone be used, while its source still has the data.
func (t Tools) FinishLazyClone(path string) {
	t.T.Helper()
	t.callMDS(curvepb.SetCloneState, &curvepb.StateRequest{Path: &path, State: new(int32(curvepb.StateLazyClone))})
}

// CreateStriped creates a volume of 10 GiB that belongs to root, with a number of stripes of 64 KiB.
func (t Tools) CreateStriped(path string, stripes int) {
	t.T.Helper()
	t.callMDS(curvepb.CreateFile, &curvepb.CreateRequest{Path: &path, Type: new(int32(curvepb.TypeVolume)), Length: new(uint64(minLength)),
		StripeUnit: new(uint64(64 << 10)), StripeCount: new(uint64(stripes))})
}

// CanWrite says whether every chunkserver would accept the epoch that Curve's client gets if it opens a volume now.
func (c *Cluster) CanWrite(path string) (can bool) {
	c.locked(func() {
		f := c.names.files[path]
		can = !slices.ContainsFunc(c.store.servers, func(s *chunkserver) bool {
			epoch, told := s.epochs[f.GetId()]
			return told && epoch != f.GetEpoch()
		})
	})
	return can
}

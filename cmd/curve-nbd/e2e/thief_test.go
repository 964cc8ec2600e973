package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// harmlessCalls are the calls of a gateway that cannot remove or overwrite a snapshot, whatever their arguments.
var harmlessCalls = strings.Fields(`
	GetVolume ListVolumes ListSnapshots ListKeptSources GetSource ListRecycled GetSegment ListSegments GetCopyset GetRecord
	ListRecords GetClusterID ListServers ListCopysets ListPools CheckPool ListMisplaced Who ListLimitWarnings ListGateways
	ListLoads GetLoadHistory ListAttachments GetExtents GetUsage CheckEncryption GetVolumeKey GetKeyStatus

	CreateVolume CloneVolume CloneKept CloneBackup CloneIntoPool CutSnapshots AllocateSegment RecoverVolume RenameVolume
	SetQos OpenVolume Renew KeepAlive CloseVolume Claim Announce ReportLoad ReportAttachments TransferLeader

	PrepareSegment SwitchSegment`) // These only read; add something, or can be undone; and are not served any more.

// thiefSteps are the other calls, in the order in which the thief makes them. A step makes all the calls that it names.
var thiefSteps = []struct {
	calls string
	run   func(*thief)
}{
	{"LockSnapshot", func(th *thief) { _, _ = th.meta.LockSnapshot(th.ctx, th.snapshot.ID, 1) }},
	{"data", (*thief).overwrite},
	{"GraftBlocks", (*thief).graft},
	{"BeginMove CutTransient AdvanceCopy SwitchCopy EndMove", (*thief).move},
	{"RevertChunks", (*thief).revert},
	{"ResizeVolume ResumeVolume DetachSource", (*thief).rewriteVolume},
	{"PutMirror DateSnapshot", (*thief).disguise},
	{"PutRecord DeleteRecord", (*thief).rewriteRecords},
	{"DropSnapshot", func(th *thief) { _, _ = th.meta.RemoveSnapshot(th.ctx, th.snapshot.Name) }},
	{"MarkRollback", func(th *thief) { _ = th.meta.MarkRollback(th.ctx, th.lease.Volume.ID, th.lease.Epoch, true) }},
	{"RemoveVolume PurgeVolume DeleteChunks PurgeDone", (*thief).purge},
}

// attackAsGateway takes a new gateway's certificate of sharedTLSDir to the test's own MDS, and makes every call that
// removes or overwrites. It aims them at a snapshot, and then at each source of that. No client may have these volumes
// open. It ignores refusals: the caller checks what is left.
//
// The schedules are gone afterwards. If the snapshot is locked, its volume is in the recycle bin, with other contents and
// in the middle of a rollback. The volumes of its sources are purged.
func attackAsGateway(t *testing.T, mds, snapshot string) {
	t.Helper()
	checkThiefKnowsEveryCall(t)
	for th := newThief(t, mds); snapshot != ""; snapshot = th.snapshot.SourceName {
		th.aimAt(snapshot)
		for _, step := range thiefSteps {
			step.run(th)
		}
	}
}

// checkThiefKnowsEveryCall fails for a call that a gateway may make, and that is neither harmless nor tried.
func checkThiefKnowsEveryCall(t *testing.T) {
	known := slices.Clone(harmlessCalls)
	for _, step := range thiefSteps {
		known = append(known, strings.Fields(step.calls)...)
	}
	asGateway := peer.NewContext(t.Context(), &peer.Peer{Addr: backend.Peer{Role: string(pki.Gateway)}})
	admitted := []string{"data"}
	for file := range protoregistry.GlobalFiles.RangeFiles {
		for i := range file.Services().Len() {
			admitted = append(admitted, admittedCalls(asGateway, file.Services().Get(i))...)
		}
	}
	for _, call := range admitted {
		if !slices.Contains(known, call) {
			t.Errorf("a gateway may call %s: add it to thiefSteps or, if it cannot harm a locked snapshot, to harmlessCalls", call)
		}
	}
	for _, call := range known {
		if !slices.Contains(admitted, call) {
			t.Errorf("a gateway may not call %s: take it off the thief's lists", call)
		}
	}
}

func admittedCalls(caller context.Context, service protoreflect.ServiceDescriptor) (calls []string) {
	for i := range service.Methods().Len() {
		method := fmt.Sprintf("/%s/%s", service.FullName(), service.Methods().Get(i).Name())
		_, err := pb.AuthorizeUnary(caller, nil, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) { return nil, nil })
		if err == nil && !strings.HasPrefix(method, "/grpc.") {
			calls = append(calls, path.Base(method))
		}
	}
	return calls
}

// thief has only the certificate of a gateway.
type thief struct {
	t        *testing.T
	ctx      context.Context
	meta     *remote.Meta
	chunks   *remote.Chunks
	copysets []backend.CopysetInfo
	seq      uint64

	// snapshot is the victim, and targets are its first chunks. lease is of its volume, and own of the thief's.
	snapshot   backend.VolumeInfo
	targets    []backend.ChunkRef
	lease, own backend.Lease
}

var garbage = bytes.Repeat([]byte("pay!"), 1024)

func newThief(t *testing.T, mds string) *thief {
	dir := t.TempDir() + "/thief"
	_, err := pki.IssueMember(sharedTLSDir(), pki.Gateway, "thief", nil, dir)
	must(t, err)
	links := linksOf(t, dir, pki.Gateway)
	th := &thief{t: t, ctx: t.Context()}
	th.meta, err = remote.DialMeta([]string{mds}, remote.MetaOptions{CallTimeout: testTimeout, Dialer: links.Dial(pki.MDS)})
	must(t, err)
	th.chunks = remote.NewChunks(th.meta, remote.Options{Dial: links.Dial(pki.Chunkserver)})
	t.Cleanup(func() { th.chunks.Close(); th.meta.Close() })
	th.copysets, err = th.meta.Copysets(th.ctx)
	must(t, err)
	return th
}

func (th *thief) aimAt(snapshot string) {
	var err error
	th.snapshot, err = th.meta.Volume(th.ctx, snapshot)
	must(th.t, err)
	segments, err := th.meta.Segments(th.ctx, th.snapshot.ID)
	must(th.t, err)
	th.targets = segments[0].Chunks[:4]
	volume, _, _ := backend.SplitSnapshot(snapshot)
	own, err := th.meta.CreateVolume(th.ctx, backend.VolumeSpec{Name: fmt.Sprint("thief-", uint64(th.snapshot.ID)), Size: 1 << 20})
	must(th.t, err)
	th.lease, th.own = th.open(volume), th.open(own.Name)
	th.awaitGuard(th.targets[len(th.targets)-1])
}

func (th *thief) open(volume string) backend.Lease {
	lease, err := th.meta.OpenVolume(th.ctx, volume, "thief", backend.OpenTakeOver)
	must(th.t, err)
	return lease
}

// awaitGuard gives the chunkservers the time to hear of a lock that covers a chunk. It asks with a graft that can have no
// effect.
func (th *thief) awaitGuard(chunk backend.ChunkRef) {
	poll.Wait{Limit: 10 * time.Second, Every: 20 * time.Millisecond}.Holds(func() bool {
		return !slices.ContainsFunc(th.copysets, func(c backend.CopysetInfo) bool {
			chunk.Copyset = c.ID
			err := th.chunks.Graft(th.ctx, backend.Graft{Snapshot: backend.VolumeID(1 << 30).At(1), Chunk: chunk, Len: 4096})
			return !strings.Contains(fmt.Sprint(err), "the MDS has not given")
		})
	})
}

// everywhere returns the targets as chunks of each copyset, and not only of their own.
func (th *thief) everywhere() (all []backend.ChunkRef) {
	for _, chunk := range th.targets {
		for _, c := range th.copysets {
			all = append(all, backend.ChunkRef{ID: chunk.ID, Copyset: c.ID, Size: chunk.Size})
		}
	}
	return all
}

// send returns the answer of the copyset's leader to a change.
func (th *thief) send(as backend.Lease, op backend.Op) error {
	th.seq++
	op.Volume, op.Epoch, op.Grant, op.Session, op.Seq, op.Low = as.Volume.ID, as.Epoch, as.Volume.Grant, as.Session, th.seq, th.seq
	done := make(waits.Done[backend.Op], 1)
	peers := th.copysets[slices.IndexFunc(th.copysets, func(c backend.CopysetInfo) bool { return c.ID == op.Chunk.Copyset })].Peers
	poll.Wait{Limit: testTimeout, Every: time.Millisecond}.Until(th.t, "no leader answers the thief", func() bool {
		return slices.ContainsFunc(peers, func(server backend.ServerID) bool {
			op.Server, op.Done = server, done
			th.chunks.Submit(&op)
			<-done
			return !errors.Is(op.Err, backend.ErrNotLeader) && !errors.Is(op.Err, backend.ErrUnreachable) && !errors.Is(op.Err, backend.ErrOutcomeUnknown)
		})
	})
	return op.Err
}

// overwrite sends every kind of change under every identity that the thief can get: to the chunks, to their layers, with
// another size, and on the wrong copysets. The rightful identity goes last, since a chunk belongs to its first writer.
func (th *thief) overwrite() {
	_, version := th.snapshot.ID.Split()
	reader := th.open(th.snapshot.Name)
	for _, as := range []backend.Lease{th.own, reader, th.lease} {
		for _, chunk := range th.everywhere() {
			layer, half := chunk, chunk
			layer.ID, half.Size = 1<<63|backend.ChunkID(version)<<40|chunk.ID, chunk.Size/2
			for _, op := range []backend.Op{
				{Kind: backend.OpWrite, Chunk: half, Len: 4096, Data: garbage},
				{Kind: backend.OpWrite, Chunk: layer, Len: 4096, Data: garbage},
				{Kind: backend.OpTrim, Chunk: chunk, Len: chunk.Size},
				{Kind: backend.OpTrim, Chunk: chunk, Len: chunk.Size, Flags: backend.FlagClone},
				{Kind: backend.OpZero, Chunk: chunk, Len: 8192, Flags: backend.FlagNoHole},
				{Kind: backend.OpWrite, Chunk: chunk, Off: 1, Len: 4096, Data: garbage, Flags: backend.FlagClone | backend.FlagFUA},
			} {
				_ = th.send(as, op)
			}
		}
	}
	must(th.t, th.meta.CloseVolume(th.ctx, th.snapshot.ID, reader.Epoch))
}

func (th *thief) graft() {
	for _, chunk := range th.everywhere() {
		_ = th.chunks.Graft(th.ctx, backend.Graft{Snapshot: th.snapshot.ID, Chunk: chunk, Len: 4096, Data: garbage})
	}
}

// move takes the volume to another pool, and copies nothing.
func (th *thief) move() {
	id := th.lease.Volume.ID
	pools, err := th.meta.ListPools(th.ctx)
	must(th.t, err)
	for _, pool := range pools {
		if backend.PoolKey(pool.Name) == th.lease.Volume.Pool {
			continue
		}
		_, _ = th.meta.BeginMove(th.ctx, id, pool.Name, 0)
		_ = th.meta.CutTransient(th.ctx, id)
		steps, err := th.meta.AdvanceCopies(th.ctx, backend.MoveAdvance{Volume: id})
		for err == nil && steps[0].Next != 0 {
			steps, err = th.meta.AdvanceCopies(th.ctx, backend.MoveAdvance{Volume: id, Done: steps[0].Ticket})
		}
		if err != nil || steps[0].Ticket == 0 {
			steps = []backend.MoveStep{{To: th.invented(), Ticket: 1}}
		}
		_, _ = th.meta.SwitchCopies(th.ctx, id, th.lease.Epoch, steps...)
	}
	_ = th.meta.EndMove(th.ctx, id)
}

// invented returns other chunks for the first segment.
func (th *thief) invented() (s backend.Segment) {
	for i := range th.snapshot.Geometry.ChunksPerSegment() {
		s.Chunks = append(s.Chunks, backend.ChunkRef{ID: 1<<30 + backend.ChunkID(i), Copyset: th.targets[0].Copyset, Size: th.targets[0].Size})
	}
	return s
}

// revert goes back to the oldest version, also under the epoch that fences a volume for good.
func (th *thief) revert() {
	ids := each.Map(th.targets, func(c backend.ChunkRef) backend.ChunkID { return c.ID })
	for _, epoch := range []backend.Epoch{th.lease.Epoch, backend.PurgedEpoch} {
		for _, c := range th.copysets {
			_ = th.chunks.Revert(th.ctx, c.ID, backend.Revert{Snapshot: th.lease.Volume.ID.At(1), Epoch: epoch, Chunks: ids, Grant: th.lease.Volume.Grant})
		}
	}
}

// rewriteVolume says that the volume is smaller, has other chunks, and needs no source.
func (th *thief) rewriteVolume() {
	v := th.lease.Volume
	_, _ = th.meta.ResizeVolume(th.ctx, v.Name, 4096)
	_ = th.meta.ResumeVolume(th.ctx, backend.Resumption{
		Volume: v.ID, Epoch: th.lease.Epoch, Owner: "thief", Segments: []backend.Segment{th.invented()}, Opened: v, Flattened: true, KnowsPools: true,
	})
	_ = th.meta.DetachSource(th.ctx, v.ID, th.lease.Epoch)
}

// disguise gives the snapshot another time and name, so that a fake could take its place.
func (th *thief) disguise() {
	id := th.lease.Volume.ID
	_ = th.meta.DateSnapshot(th.ctx, th.snapshot.ID, time.Unix(1, 0))
	u := pairing.Update{
		Record: pairing.Record{Format: pairing.Format, ID: strings.Repeat("T", 16), Nonce: "a", State: pairing.Primary, Every: time.Hour, Members: []pairing.Member{{Volume: id}}},
		Epochs: map[backend.VolumeID]backend.Epoch{id: th.lease.Epoch},
		Seal:   map[backend.VolumeID]pairing.Snapshot{th.snapshot.ID: {Name: "disguised", Time: 1}},
	}
	if stored, err := th.meta.PutMirror(th.ctx, u); err == nil {
		u.Record.Nonce, u.Version, u.Seal, u.Remove = "b", stored.Version, nil, true
		_, _ = th.meta.PutMirror(th.ctx, u)
		volume, _, _ := backend.SplitSnapshot(th.snapshot.Name)
		th.snapshot.Name = volume + "@disguised"
	}
}

func (th *thief) rewriteRecords() {
	_, _ = th.meta.PutRecord(th.ctx, backend.BackupRecord(th.lease.Volume.ID), garbage, 0)
	schedules, _ := th.meta.Records(th.ctx, "schedule/")
	for _, r := range schedules {
		_ = th.meta.DeleteRecord(th.ctx, r.Key, r.Version)
	}
}

// purge also deletes the chunks as those of the thief's own volume, for which it gets a grant.
func (th *thief) purge() {
	for _, lease := range []backend.Lease{th.own, th.lease} {
		id := lease.Volume.ID
		must(th.t, th.meta.CloseVolume(th.ctx, id, lease.Epoch))
		_, err := th.meta.RemoveVolume(th.ctx, lease.Volume.Name)
		must(th.t, err)
		_, _ = th.meta.PurgeVolume(th.ctx, id)
		_ = th.chunks.Delete(th.ctx, id, th.everywhere())
		_ = th.meta.PurgeDone(th.ctx, id)
	}
}

//go:build !quick

package e2e

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

func (p provisioner) backUp(name, volume string) (*csi.Snapshot, error) {
	made, err := p.CreateSnapshot(p.t.Context(), &csi.CreateSnapshotRequest{Name: name, SourceVolumeId: volume, Parameters: map[string]string{"backupTarget": "offsite"}})
	return made.GetSnapshot(), err
}

// awaitBackup repeats the call, as Kubernetes does.
func (p provisioner) awaitBackup(name, volume string) (id string) {
	p.t.Helper()
	p.eventually("the backup is ready", func() bool {
		s, err := p.backUp(name, volume)
		must(p.t, err)
		id = s.SnapshotId
		return s.ReadyToUse
	})
	return id
}

func (p provisioner) deleteSnapshot(id string) error {
	_, err := p.DeleteSnapshot(p.t.Context(), &csi.DeleteSnapshotRequest{SnapshotId: id})
	return err
}

func wantCode(t *testing.T, err error, code codes.Code, says string) {
	t.Helper()
	if status.Code(err) != code || !strings.Contains(status.Convert(err).Message(), says) {
		t.Errorf("got %v, want %v with %q", err, code, says)
	}
}

func TestCSIBackupRestoresAfterItsClusterIsGone(t *testing.T) {
	t.Parallel()
	s3 := s3test.Start(t)
	first := emptyMachine(t, s3)
	p := newProvisioner(first.gateway)
	id := p.create("data", "")
	_, err := p.backUp("monday", id)
	wantCode(t, err, codes.InvalidArgument, "backup target add")
	first.expectVolumes(1, 0)

	first.do("backup target add offsite " + plainBucket)
	monday, tuesday := seededRuns{0: 1, 500 << 20: 2, 900 << 20: 0}, seededRuns{0: 1, 500 << 20: 0, 900 << 20: 3}
	monday.write(first.gateway, id)
	reached, release := first.hold(http.MethodPut, 1)
	pending, err := p.backUp("monday", id)
	must(t, err)
	reached()
	if pending.ReadyToUse {
		t.Error("a backup is ready before it is complete")
	}
	tuesday.write(first.gateway, id)
	_, err = p.DeleteVolume(t.Context(), &csi.DeleteVolumeRequest{VolumeId: id})
	wantCode(t, err, codes.FailedPrecondition, "until the backup")
	release()
	ids := []string{p.awaitBackup("monday", id), p.awaitBackup("tuesday", id)}
	first.expectVolumes(1, 1)
	if ids[0] != pending.SnapshotId {
		t.Errorf("the ID was %s, and is %s", pending.SnapshotId, ids[0])
	}
	first.awaitNoExports()
	p.delete(id)
	p.wantNothingLeft()
	first.stop()

	second := emptyMachine(t, s3)
	q := newProvisioner(second.gateway)
	wantCode(t, q.deleteSnapshot(ids[0]), codes.FailedPrecondition, "backup target add")
	second.do("backup target add offsite " + plainBucket)
	if list, err := q.ListSnapshots(t.Context(), &csi.ListSnapshotsRequest{SnapshotId: ids[0]}); len(list.GetEntries()) != 1 || !list.Entries[0].Snapshot.ReadyToUse {
		t.Errorf("the import finds %v, %v", list, err)
	}
	misfit := claimOf("encrypted", 1<<30, "encrypted", "true")
	misfit.VolumeContentSource = contentOf(ids[0])
	_, err = q.CreateVolume(t.Context(), misfit)
	wantCode(t, err, codes.InvalidArgument, "not encrypted")
	for i, runs := range []seededRuns{monday, tuesday} {
		restored := q.create(ids[i], ids[i])
		must(t, errors.Join(q.deleteSnapshot(ids[i]), q.deleteSnapshot(ids[i])))
		runs.check(second.gateway, restored)
	}
	misfit.Parameters = nil
	_, err = q.CreateVolume(t.Context(), misfit)
	wantCode(t, err, codes.NotFound, "backup list")
	second.expectVolumes(2, 0)
}

func TestCSIDeletingAnUnfinishedBackupLeavesNothing(t *testing.T) {
	t.Parallel()
	u := emptyMachine(t, s3test.Start(t))
	p := newProvisioner(u.gateway)
	id := p.create("data", "")
	u.do("backup target add offsite " + plainBucket)
	seededRuns{0: 1}.write(u.gateway, id)
	complete := p.awaitBackup("complete", id)
	seededRuns{0: 2}.write(u.gateway, id)
	reached, _ := u.hold(http.MethodPut, 1)
	pending, err := p.backUp("pending", id)
	must(t, err)
	reached()
	must(t, errors.Join(p.deleteSnapshot(pending.SnapshotId), p.deleteSnapshot(complete)))
	u.expectVolumes(1, 0)
	u.eventually("the place is pruned", func() bool { return len(u.packs()) == 0 })
}

// rangesOf collects the ranges of a stream, and checks what the specification asks of them.
func rangesOf[T any, R interface {
	*T
	GetBlockMetadata() []*csi.BlockMetadata
	GetVolumeCapacityBytes() int64
}](t *testing.T, stream grpc.ServerStreamingClient[T], capacity int64) (all []*csi.BlockMetadata, _ error) {
	for end, messages := int64(0), 0; ; messages++ {
		message, err := stream.Recv()
		if errors.Is(err, io.EOF) && messages > 0 {
			return all, nil
		} else if err != nil {
			return nil, err
		}
		if got := R(message); got.GetVolumeCapacityBytes() != capacity || len(got.GetBlockMetadata()) > 7 {
			t.Errorf("a message is %v", got)
		}
		for _, r := range R(message).GetBlockMetadata() {
			if r.ByteOffset < end || r.SizeBytes <= 0 || r.ByteOffset+r.SizeBytes > capacity {
				t.Errorf("after %d comes %v", end, r)
			}
			all, end = append(all, r), r.ByteOffset+r.SizeBytes
		}
	}
}

var _ = tier.Add(TestCSIChangedBlocksTurnOneSnapshotIntoTheNext, tier.Faults)

func TestCSIChangedBlocksTurnOneSnapshotIntoTheNext(t *testing.T) {
	t.Parallel()
	const capacity = 48 << 20
	alone := serve(t, nil, "--data-dir", t.TempDir(), "--nbd-listen", "unix:"+filepath.Join(socketDir(t), "nbd.sock"))
	for header, g := range map[int64]*gateway{16 << 20: alone, 0: clusterUp(t, "--chunkservers", "1").serve()} {
		ctx, rng, conn := t.Context(), rand.New(rand.NewPCG(1, 2)), g.startCSI()
		c, changes := csi.NewControllerClient(conn), csi.NewSnapshotMetadataClient(conn)
		made, err := c.CreateVolume(ctx, claimOf("data", capacity, "encrypted", map[bool]string{true: "true", false: "false"}[header > 0]))
		must(t, err)
		var ids []string
		copied := make([]byte, capacity)
		for round, writes := range []int{30, 30, 0} {
			content, volume := make([]byte, capacity), g.open(made.Volume.VolumeId)
			for i := range writes {
				off, data := uint64(header+rng.Int64N(capacity-100_000)), bytes.Repeat([]byte{byte(i + 1)}, 1+rng.IntN(100_000))
				must(t, volume.Write(ctx, data, off, 0))
				if i%3 == 0 {
					must(t, volume.Trim(ctx, uint64(header+rng.Int64N(47)<<20), 1<<20, 0))
				}
			}
			for off := int64(0); off < capacity; off += 1 << 20 {
				must(t, volume.Read(ctx, content[off:][:1<<20], uint64(header+off), 0))
			}
			s, err := c.CreateSnapshot(ctx, &csi.CreateSnapshotRequest{Name: strings.Repeat("s", round+1), SourceVolumeId: made.Volume.VolumeId})
			must(t, errors.Join(err, volume.Close()))
			ids = append(ids, s.Snapshot.SnapshotId)

			var ranges []*csi.BlockMetadata
			if round == 0 {
				stream, _ := changes.GetMetadataAllocated(ctx, &csi.GetMetadataAllocatedRequest{SnapshotId: ids[0], MaxResults: 7})
				ranges, err = rangesOf(t, stream, capacity)
			} else {
				stream, _ := changes.GetMetadataDelta(ctx, &csi.GetMetadataDeltaRequest{BaseSnapshotId: ids[round-1], TargetSnapshotId: ids[round], MaxResults: 7})
				ranges, err = rangesOf(t, stream, capacity)
			}
			must(t, err)
			total := 0
			for _, r := range ranges {
				total += copy(copied[r.ByteOffset:][:r.SizeBytes], content[r.ByteOffset:])
			}
			if !bytes.Equal(copied, content) || total > writes*capacity/60 {
				t.Errorf("header %d, round %d: %d bytes were copied, and equal is %v", header, round, total, bytes.Equal(copied, content))
			}
		}
		for req, code := range map[*csi.GetMetadataDeltaRequest]codes.Code{
			{BaseSnapshotId: ids[0], TargetSnapshotId: ids[1], StartingOffset: capacity}:                  codes.OK,
			{BaseSnapshotId: ids[0], TargetSnapshotId: ids[1], StartingOffset: 12_345_678, MaxResults: 7}: codes.OK,
			{BaseSnapshotId: ids[0], TargetSnapshotId: ids[1], StartingOffset: capacity + 1}:              codes.OutOfRange,
			{BaseSnapshotId: ids[1], TargetSnapshotId: ids[0]}:                                            codes.InvalidArgument,
			{BaseSnapshotId: ids[0] + "x", TargetSnapshotId: ids[1]}:                                      codes.NotFound,
			{TargetSnapshotId: ids[1]}: codes.InvalidArgument,
		} {
			stream, _ := changes.GetMetadataDelta(ctx, req)
			if ranges, err := rangesOf(t, stream, capacity); status.Code(err) != code || len(ranges) > 0 && ranges[0].ByteOffset+ranges[0].SizeBytes <= req.StartingOffset {
				t.Errorf("{%v}: got %v, %v, want %v", req, ranges, err, code)
			}
		}
	}
}

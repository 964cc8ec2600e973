package mds

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/version"
	"github.com/opencurve/curve-nbd/internal/each"
)

const (
	// volumePage is how many volumes one answer lists: with the longest names and
	// owners, below 6 MiB.
	volumePage = 8192
	// recordPageBytes is about how many bytes of records one answer lists.
	recordPageBytes = 2 << 20
)

// metaService implements pb's service Meta. The methods of MDS check the requests.
type metaService struct {
	pb.UnimplementedMetaServer
	mds *MDS
}

func (s *metaService) CreateVolume(ctx context.Context, r *pb.CreateVolumeRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.CreateVolume(ctx, backend.VolumeSpec{
		Name: string(r.GetName()), Size: r.GetSizeBytes(), Geometry: r.GetGeometry().ToBackend(), QoS: r.GetQos().ToBackend(), Pool: r.GetPool(),
		Encrypt: r.GetEncrypt(),
	}))
}

// reply returns a function that converts the result of an MDS method into a message.
func reply[V, M any](message func(V) *M) func(V, error) (*M, error) {
	return func(v V, err error) (*M, error) {
		if err != nil {
			return nil, err
		}
		return message(v), nil
	}
}

func (s *metaService) GetVolume(ctx context.Context, r *pb.GetVolumeRequest) (*pb.Volume, error) {
	if !r.GetKnowsMirrors() { // version 0.5.0 is the first that sets it, and gateways make this call before every open
		return nil, version.TooOld(backend.ErrNotSupported, "this gateway or command")
	}
	v, err := s.mds.Volume(ctx, string(r.GetName()))
	if err = cmp.Or(err, checkKnowsEncryption(r, v)); err != nil {
		return nil, err
	}
	return s.readable(ctx, v), nil
}

// readable returns the message for a volume, with a grant to read it.
func (s *metaService) readable(ctx context.Context, v backend.VolumeInfo) *pb.Volume {
	m := pb.VolumeOf(v)
	m.Grant = s.mds.grant(ctx, pb.Grant{Right: pb.RightRead, Volume: v.ID, Epoch: v.Epoch})
	return m
}

func (s *metaService) ListVolumes(ctx context.Context, r *pb.ListVolumesRequest) (_ *pb.VolumePage, err error) {
	var infos []backend.VolumeInfo
	if len(r.GetPrefixes()) > 0 {
		infos, err = s.mds.SearchVolumes(ctx, string(r.GetDir()), each.Map(r.GetPrefixes(), func(p []byte) string { return string(p) }))
	} else {
		// Fetch a page, plus the last volume of the previous page, plus one that shows whether more follow.
		infos, err = s.mds.volumesFrom(ctx, string(r.GetDir()), string(r.GetAfter()), volumePage+2)
	}
	if err != nil {
		return nil, err
	}
	return pageAfter(infos, func(v backend.VolumeInfo) bool { return v.Name > string(r.GetAfter()) }), nil
}

// pageAfter returns the page that begins with the first volume for which behind is true.
func pageAfter(infos []backend.VolumeInfo, behind func(backend.VolumeInfo) bool) *pb.VolumePage {
	first := slices.IndexFunc(infos, behind)
	if first < 0 {
		return &pb.VolumePage{}
	}
	infos = infos[first:]
	return &pb.VolumePage{Volumes: each.Map(infos[:min(len(infos), volumePage)], pb.VolumeOf), More: len(infos) > volumePage}
}

func (s *metaService) ResizeVolume(ctx context.Context, r *pb.ResizeVolumeRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.ResizeVolume(ctx, string(r.GetName()), r.GetSizeBytes()))
}

func (s *metaService) SetQos(ctx context.Context, r *pb.SetQosRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.SetQoS(ctx, string(r.GetName()), r.GetQos().ToBackend()))
}

func (s *metaService) RenameVolume(ctx context.Context, r *pb.RenameVolumeRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.RenameVolume(ctx, backend.VolumeID(r.GetVolume()), string(r.GetNewName())))
}

func (s *metaService) RemoveVolume(ctx context.Context, r *pb.RemoveVolumeRequest) (*pb.Volume, error) {
	v, err := s.mds.RemoveVolume(ctx, string(r.GetName()))
	if err == nil {
		s.mds.WakePurger() // chunkservers let nobody write to a deleted volume
	}
	return reply(pb.VolumeOf)(v, err)
}

func (s *metaService) ListRecycled(ctx context.Context, r *pb.ListRecycledRequest) (_ *pb.VolumePage, err error) {
	var infos []backend.VolumeInfo
	if len(r.GetIdOrName()) > 0 {
		infos, err = s.mds.SearchRecycled(ctx, string(r.GetIdOrName()))
	} else {
		infos, err = s.mds.Recycled(ctx)
	}
	if err != nil {
		return nil, err
	}
	after := time.Unix(0, r.GetAfterNs())
	return pageAfter(infos, func(v backend.VolumeInfo) bool {
		return v.RecycledAt.After(after) || (v.RecycledAt.Equal(after) && uint64(v.ID) > r.GetAfterVolume())
	}), nil
}

func (s *metaService) RecoverVolume(ctx context.Context, r *pb.RecoverVolumeRequest) (*pb.Volume, error) {
	return reply(pb.VolumeOf)(s.mds.RecoverVolume(ctx, backend.VolumeID(r.GetVolume()), string(r.GetNewName())))
}

func (s *metaService) PurgeVolume(ctx context.Context, r *pb.PurgeVolumeRequest) (*pb.PurgeVolumeReply, error) {
	id := backend.VolumeID(r.GetVolume())
	if err := s.mds.markPurging(ctx, id, anyTime); err != nil {
		s.mds.WakePurger() // it frees what no clone reads
		return nil, err
	}
	return &pb.PurgeVolumeReply{Grant: s.mds.grant(ctx, pb.Grant{Right: pb.RightDelete, Volume: id})}, nil
}

func (s *metaService) PurgeDone(ctx context.Context, r *pb.PurgeDoneRequest) (*pb.PurgeDoneReply, error) {
	return &pb.PurgeDoneReply{}, s.mds.PurgeDone(ctx, backend.VolumeID(r.GetVolume()))
}

func (s *metaService) OpenVolume(ctx context.Context, r *pb.OpenVolumeRequest) (*pb.Lease, error) {
	mode, err := r.GetMode().ToBackend()
	if err != nil {
		return nil, err
	}
	if !r.GetKnowsEncryption() { // checked first too, so that the volume is not taken from its owner
		v, _ := s.mds.Volume(ctx, string(r.GetName()))
		if err := checkKnowsEncryption(r, v); err != nil {
			return nil, err
		}
	}
	lease, err := s.mds.OpenVolume(backend.WithFormerEpoch(ctx, backend.Epoch(r.GetFormerEpoch())), string(r.GetName()), string(r.GetOwner()), mode)
	if err = cmp.Or(err, checkKnowsEncryption(r, lease.Volume)); err != nil {
		return nil, err
	}
	m := pb.LeaseOf(lease)
	m.Volume.Grant = s.mds.grant(ctx, pb.Grant{Right: pb.RightWrite, Volume: lease.Volume.ID, Epoch: lease.Epoch, Session: lease.Session})
	return m, nil
}

func (s *metaService) Renew(ctx context.Context, r *pb.RenewRequest) (*pb.RenewReply, error) {
	return reply(pb.RenewReplyOf)(s.mds.Renew(ctx, r.ToBackend()))
}

func (s *metaService) ResumeVolume(ctx context.Context, r *pb.ResumeVolumeRequest) (*pb.ResumeVolumeReply, error) {
	resumption, err := r.ToBackend()
	if err != nil {
		return nil, err
	}
	return &pb.ResumeVolumeReply{}, s.mds.ResumeVolume(ctx, resumption)
}

func (s *metaService) CloseVolume(ctx context.Context, r *pb.CloseVolumeRequest) (*pb.CloseVolumeReply, error) {
	return &pb.CloseVolumeReply{}, s.mds.CloseVolume(ctx, backend.VolumeID(r.GetVolume()), backend.Epoch(r.GetEpoch()))
}

func (s *metaService) GetSegment(ctx context.Context, r *pb.GetSegmentRequest) (*pb.Segment, error) {
	return reply(pb.SegmentOf)(s.mds.Segment(ctx, backend.VolumeID(r.GetVolume()), backend.SegmentIndex(r.GetIndex())))
}

func (s *metaService) AllocateSegment(ctx context.Context, r *pb.AllocateSegmentRequest) (*pb.Segment, error) {
	return reply(pb.SegmentOf)(s.mds.allocateSegment(ctx, backend.VolumeID(r.GetVolume()), backend.Epoch(r.GetEpoch()), backend.SegmentIndex(r.GetIndex()), r.GetMachine()))
}

func (s *metaService) ListSegments(ctx context.Context, r *pb.ListSegmentsRequest) (*pb.SegmentPage, error) {
	segments, more, err := s.mds.SegmentsFrom(ctx, backend.VolumeID(r.GetVolume()), backend.SegmentIndex(r.GetFrom()))
	if err != nil {
		return nil, err
	}
	return &pb.SegmentPage{Segments: each.Map(segments, pb.SegmentOf), More: more}, nil
}

func (s *metaService) GetCopyset(ctx context.Context, r *pb.GetCopysetRequest) (*pb.Copyset, error) {
	return reply(pb.CopysetOf)(s.mds.Copyset(ctx, backend.CopysetID(r.GetCopyset())))
}

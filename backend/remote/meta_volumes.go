package remote

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/machine"
	"github.com/opencurve/curve-nbd/backend/pb"
)

var errMetaClosed = fmt.Errorf("connection to the MDS: %w", backend.ErrClosed)

// metaCall is a method expression of the generated client, such as pb.MetaClient.GetVolume.
type metaCall[Req, Resp any] func(pb.MetaClient, context.Context, Req, ...grpc.CallOption) (Resp, error)

// askService calls a method of any service of the leading MDS.
func askService[Client, Req, Resp any](ctx context.Context, m *Meta, client func(grpc.ClientConnInterface) Client, method func(Client, context.Context, Req, ...grpc.CallOption) (Resp, error), req Req) (resp Resp, err error) {
	err = m.call(ctx, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
		resp, err = method(client(conn), ctx, req)
		return err
	})
	return resp, err
}

// ask makes a call of service Meta.
func ask[Req, Resp any](ctx context.Context, m *Meta, method metaCall[Req, Resp], req Req) (resp Resp, err error) {
	return askService(ctx, m, pb.NewMetaClient, method, req)
}

// converted returns the reply of a call in the types of package backend, or the error of the call.
func converted[V any, Resp interface{ ToBackend() (V, error) }](resp Resp, err error) (none V, _ error) {
	if err != nil {
		return none, err
	}
	return resp.ToBackend()
}

// CreateVolume implements backend.Meta.
func (m *Meta) CreateVolume(ctx context.Context, spec backend.VolumeSpec) (backend.VolumeInfo, error) {
	if err := m.CheckEncryptionIf(ctx, spec.Encrypt); err != nil {
		return backend.VolumeInfo{}, err
	}
	return converted(ask(ctx, m, pb.MetaClient.CreateVolume, &pb.CreateVolumeRequest{
		RequestId: newRequestID(), Name: []byte(spec.Name), SizeBytes: spec.Size,
		Geometry: pb.GeometryOf(spec.Geometry), Qos: pb.QosOf(spec.QoS), Pool: spec.Pool, Encrypt: spec.Encrypt,
	}))
}

// Volume implements backend.Meta.
func (m *Meta) Volume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.GetVolume, &pb.GetVolumeRequest{Name: []byte(name), KnowsClones: true, KnowsMirrors: true, KnowsEncryption: true}))
}

// askPages is ask for calls that answer with pages of volumes. next changes req so that it asks for the volumes after
// the last one. Volumes that are created or removed meanwhile may be left out.
func askPages[Req any](ctx context.Context, m *Meta, method metaCall[Req, *pb.VolumePage], req Req, next func(last *pb.Volume)) (infos []backend.VolumeInfo, err error) {
	for {
		page, err := ask(ctx, m, method, req)
		if err != nil {
			return nil, err
		}
		found, err := pb.VolumeInfos(page.GetVolumes())
		if err != nil {
			return nil, err
		}
		infos = append(infos, found...)
		if !page.GetMore() || len(found) == 0 {
			return infos, nil
		}
		next(page.GetVolumes()[len(found)-1])
	}
}

// Volumes implements backend.Meta.
func (m *Meta) Volumes(ctx context.Context, dir string) ([]backend.VolumeInfo, error) {
	return m.SearchVolumes(ctx, dir, nil)
}

// SearchVolumes implements backend.Searcher. Without prefixes, it leaves nothing out.
func (m *Meta) SearchVolumes(ctx context.Context, dir string, prefixes []string) ([]backend.VolumeInfo, error) {
	req := &pb.ListVolumesRequest{Dir: []byte(dir)}
	for _, prefix := range prefixes {
		req.Prefixes = append(req.Prefixes, []byte(prefix))
	}
	return askPages(ctx, m, pb.MetaClient.ListVolumes, req, func(last *pb.Volume) { req.After = last.GetName() })
}

// ResizeVolume implements backend.Meta.
func (m *Meta) ResizeVolume(ctx context.Context, name string, size int64) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.ResizeVolume, &pb.ResizeVolumeRequest{Name: []byte(name), SizeBytes: size}))
}

// SetQoS implements backend.Meta.
func (m *Meta) SetQoS(ctx context.Context, name string, qos backend.QoS) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.SetQos, &pb.SetQosRequest{Name: []byte(name), Qos: pb.QosOf(qos)}))
}

// RenameVolume implements backend.Meta.
func (m *Meta) RenameVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.RenameVolume, &pb.RenameVolumeRequest{Volume: uint64(id), NewName: []byte(newName)}))
}

// RemoveVolume implements backend.Meta.
func (m *Meta) RemoveVolume(ctx context.Context, name string) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.RemoveVolume, &pb.RemoveVolumeRequest{RequestId: newRequestID(), Name: []byte(name)}))
}

// Recycled implements backend.Meta.
func (m *Meta) Recycled(ctx context.Context) ([]backend.VolumeInfo, error) {
	return m.SearchRecycled(ctx, "")
}

// SearchRecycled implements backend.Searcher. For "", it leaves nothing out.
func (m *Meta) SearchRecycled(ctx context.Context, idOrName string) ([]backend.VolumeInfo, error) {
	req := &pb.ListRecycledRequest{IdOrName: []byte(idOrName)}
	return askPages(ctx, m, pb.MetaClient.ListRecycled, req, func(last *pb.Volume) {
		req.AfterNs, req.AfterVolume = last.GetRecycledAtNs(), last.GetId()
	})
}

// RecoverVolume implements backend.Meta.
func (m *Meta) RecoverVolume(ctx context.Context, id backend.VolumeID, newName string) (backend.VolumeInfo, error) {
	return converted(ask(ctx, m, pb.MetaClient.RecoverVolume, &pb.RecoverVolumeRequest{
		RequestId: newRequestID(), Volume: uint64(id), NewName: []byte(newName),
	}))
}

// PurgeVolume implements backend.Meta.
func (m *Meta) PurgeVolume(ctx context.Context, id backend.VolumeID) ([]backend.Segment, error) {
	if _, err := ask(ctx, m, pb.MetaClient.PurgeVolume, &pb.PurgeVolumeRequest{Volume: uint64(id)}); err != nil {
		return nil, err
	}
	return m.Segments(ctx, id)
}

// PurgeDone implements backend.Meta.
func (m *Meta) PurgeDone(ctx context.Context, id backend.VolumeID) error {
	_, err := ask(ctx, m, pb.MetaClient.PurgeDone, &pb.PurgeDoneRequest{Volume: uint64(id)})
	return err
}

// OpenVolume implements backend.Meta.
func (m *Meta) OpenVolume(ctx context.Context, name, owner string, mode backend.OpenMode) (backend.Lease, error) {
	m.claims.allowed.Store(true)
	return converted(ask(ctx, m, pb.MetaClient.OpenVolume, &pb.OpenVolumeRequest{
		RequestId: newRequestID(), Name: []byte(name), Owner: []byte(owner), Mode: pb.OpenModeOf(mode),
		KnowsEncryption: true, FormerEpoch: uint64(backend.FormerEpoch(ctx)),
	}))
}

// renewalPage is how many opens one call renews: updates for all of them fit maxMetaAnswer.
const renewalPage = 8192

// Renew implements backend.Meta, in pages.
func (m *Meta) Renew(ctx context.Context, opens []backend.Open) (updates []backend.VolumeUpdate, err error) {
	for begin := 0; begin < len(opens); begin += renewalPage {
		page := opens[begin:min(begin+renewalPage, len(opens))]
		found, err := converted(ask(ctx, m, pb.MetaClient.Renew, pb.RenewRequestOf(page)))
		if err != nil {
			return nil, err
		}
		for _, n := range found {
			if n.Open >= len(page) {
				return nil, fmt.Errorf("%w: the MDS answered with an update for open %d of %d", backend.ErrIO, n.Open, len(page))
			}
			n.Open += begin
			updates = append(updates, n)
		}
	}
	return updates, nil
}

// CloseVolume implements backend.Meta.
func (m *Meta) CloseVolume(ctx context.Context, id backend.VolumeID, epoch backend.Epoch) error {
	_, err := ask(ctx, m, pb.MetaClient.CloseVolume, &pb.CloseVolumeRequest{RequestId: newRequestID(), Volume: uint64(id), Epoch: uint64(epoch)})
	return err
}

// Segment implements backend.Meta.
func (m *Meta) Segment(ctx context.Context, id backend.VolumeID, index backend.SegmentIndex) (backend.Segment, error) {
	return checkedSegment(index)(ask(ctx, m, pb.MetaClient.GetSegment, &pb.GetSegmentRequest{Volume: uint64(id), Index: uint32(index)}))
}

// AllocateSegment implements backend.Meta.
func (m *Meta) AllocateSegment(ctx context.Context, id backend.VolumeID, epoch backend.Epoch, index backend.SegmentIndex) (backend.Segment, error) {
	request := &pb.AllocateSegmentRequest{Volume: uint64(id), Epoch: uint64(epoch), Index: uint32(index), Machine: machine.Local()}
	return checkedSegment(index)(ask(ctx, m, pb.MetaClient.AllocateSegment, request))
}

// checkedSegment returns a function that converts the reply for a segment, and checks that it has the index want.
func checkedSegment(want backend.SegmentIndex) func(*pb.Segment, error) (backend.Segment, error) {
	return func(resp *pb.Segment, err error) (backend.Segment, error) {
		s, err := converted(resp, err)
		if err == nil && s.Index != want {
			return backend.Segment{}, fmt.Errorf("%w: the MDS answered with segment %d, asked for %d", backend.ErrIO, s.Index, want)
		}
		return s, err
	}
}

// Segments implements backend.Meta, in pages.
func (m *Meta) Segments(ctx context.Context, id backend.VolumeID) (segments []backend.Segment, err error) {
	for from, more := backend.SegmentIndex(0), true; more; {
		var page []backend.Segment
		if page, more, err = m.SegmentsFrom(ctx, id, from); err != nil {
			return nil, err
		}
		segments = append(segments, page...)
		if len(page) > 0 {
			from = page[len(page)-1].Index + 1
		}
		more = more && len(page) > 0 && from != 0
	}
	return segments, nil
}

// SegmentsFrom implements backend.Meta.
func (m *Meta) SegmentsFrom(ctx context.Context, id backend.VolumeID, from backend.SegmentIndex) (segments []backend.Segment, more bool, err error) {
	page, err := ask(ctx, m, pb.MetaClient.ListSegments, &pb.ListSegmentsRequest{Volume: uint64(id), From: uint32(from)})
	if err != nil {
		return nil, false, err
	}
	for _, s := range page.GetSegments() {
		found, err := s.ToBackend()
		if err == nil && found.Index < from {
			err = fmt.Errorf("%w: the MDS answered with segment %d, asked for those from %d on", backend.ErrIO, found.Index, from)
		}
		if err != nil {
			return nil, false, err
		}
		segments, from = append(segments, found), found.Index+1
	}
	return segments, page.GetMore(), nil
}

// Copyset implements backend.Meta. The answer may be as old as MetaOptions.Fresh, and older while
// no MDS can be reached.
func (m *Meta) Copyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	return m.copysets.get(ctx, id, m.opts.Fresh)
}

func (m *Meta) askCopyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	return converted(ask(ctx, m, pb.MetaClient.GetCopyset, &pb.GetCopysetRequest{Copyset: uint32(id)}))
}

// ResumeVolume implements backend.Resumer.
func (m *Meta) ResumeVolume(ctx context.Context, r backend.Resumption) error {
	_, err := ask(ctx, m, pb.MetaClient.ResumeVolume, pb.ResumeVolumeRequestOf(r))
	return err
}

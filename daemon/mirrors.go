package daemon

import (
	"context"
	"encoding/json"
	"net"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/mirror"
)

func (p *gatewayParts) openMirrors(s *server) *mirror.Service {
	o := mirror.Options{
		Gateway: p.gw, Meta: p.store.Meta, Name: p.config.Store.Owner, Host: p.host(), Group: p.group(), ReadOnly: p.config.Store.ReadOnly,
		Now: time.Now, Dial: new(net.Dialer).DialContext, Log: s.log,
		Created: func(by nbd.MirrorPeer, v backend.VolumeSpec) { p.events.Add(mirroredEvent(by, v)) },
	}
	if p.store.Local != nil && p.store.Dir != "" {
		o.Room = p.store.Local.Room
	}
	service := mirror.New(o)
	s.metrics.MustRegister(service)
	p.tasks.mirrors.Store(service)
	return service
}

// mirrorCalls is the gateway's side of the commands about mirrors.
type mirrorCalls struct {
	controlpb.UnsafeMirrorsServer
	service *mirror.Service
}

func mirrorList(all []api.Mirror, err error) (*controlpb.Document, error) {
	if err != nil {
		return nil, err
	}
	data, err := json.Marshal(all)
	return &controlpb.Document{Json: data}, err
}

func oneMirror(m api.Mirror, err error) (*controlpb.Document, error) {
	return mirrorList([]api.Mirror{m}, err)
}

func (c mirrorCalls) SetMirror(ctx context.Context, r *controlpb.SetMirrorRequest) (*controlpb.Document, error) {
	return oneMirror(c.service.Set(ctx, mirror.Settings{
		Volumes: r.Volumes, To: r.Url, Pool: r.Pool, Every: (*time.Duration)(r.EveryNs), BPS: r.Bps, Plaintext: r.Plaintext,
		Certificate: string(r.Certificate), Key: string(r.Key), Authority: string(r.Authority),
	}))
}

func (c mirrorCalls) ListMirrors(ctx context.Context, r *controlpb.MirrorRequest) (*controlpb.Document, error) {
	return mirrorList(c.service.List(ctx, r.Volume))
}

func (c mirrorCalls) SyncMirror(ctx context.Context, r *controlpb.MirrorRequest) (*controlpb.Document, error) {
	return oneMirror(c.service.Sync(ctx, r.Volume))
}

func (c mirrorCalls) PromoteMirror(ctx context.Context, r *controlpb.MirrorRequest) (*controlpb.Document, error) {
	return oneMirror(c.service.Promote(ctx, r.Volume, r.Force))
}

func (c mirrorCalls) DemoteMirror(ctx context.Context, r *controlpb.MirrorRequest) (*controlpb.Document, error) {
	return oneMirror(c.service.Demote(ctx, r.Volume, r.Force))
}

func (c mirrorCalls) RemoveMirror(ctx context.Context, r *controlpb.MirrorRequest) (*controlpb.Document, error) {
	return oneMirror(c.service.Remove(ctx, r.Volume))
}

func (c mirrorCalls) DateSnapshot(ctx context.Context, r *pb.DateSnapshotRequest) (*pb.DateSnapshotReply, error) {
	return &pb.DateSnapshotReply{}, c.service.DateSnapshot(ctx, backend.VolumeID(r.Snapshot), time.Unix(0, r.CreatedAtNs))
}

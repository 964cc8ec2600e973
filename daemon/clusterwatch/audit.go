package clusterwatch

import (
	"context"
	"fmt"
	"net"
	"os"
	"path"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/events"
)

const userHeader = "curve-user-bin"

var operatorCalls = map[string]events.Call{
	"RetireServer":      {Action: "chunkserver retire", Subject: "server"},
	"ForgetServer":      {Action: "chunkserver forget", Subject: "server"},
	"MaintainServer":    {Action: "chunkserver maintain", Subject: "server"},
	"SetSpeed":          {Action: "cluster speed", Changes: func(req any) bool { return req.(*pb.SetSpeedRequest).GetSpeed() != "" }},
	"RepairLost":        {Action: "cluster repair", Changes: confirmed},
	"RecoverCopyset":    {Action: "copyset recover", Subject: "copyset", Changes: confirmed},
	"CreatePool":        {Action: "pool create", Subject: "name"},
	"SetReplicas":       {Action: "pool set", Subject: "name"},
	"RemovePool":        {Action: "pool rm", Subject: "name"},
	"ExportKeys":        {Action: "key export"},
	"RequireEncryption": {Action: "key require", Subject: "pool"},
	"AcceptRestore":     {Action: "mds accept-restore"},
}

func confirmed(req any) bool { return req.(interface{ GetConfirmed() bool }).GetConfirmed() }

// AsUser makes the calls of a command tell the MDS who runs it.
func AsUser(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, userHeader, events.User(os.Getpid(), os.Getuid()))
}

// certificate returns the role and the name that TLS has verified for the caller, or "".
func certificate(ctx context.Context) string {
	from := pb.Caller(ctx)
	return strings.TrimSpace(from.Role + " " + from.Name)
}

// byCaller attributes an event to the caller. The user's name is only the caller's claim.
func byCaller(ctx context.Context, e events.Event) events.Event {
	e.Who, e.Certificate, e.SeenByMDS = "unknown", certificate(ctx), true
	if users := metadata.ValueFromIncomingContext(ctx, userHeader); len(users) > 0 {
		e.Who = users[0]
	}
	if p, ok := peer.FromContext(ctx); ok {
		e.From, _, _ = net.SplitHostPort(p.Addr.String())
	}
	return e
}

// Audit is a grpc.UnaryServerInterceptor that guards the log, and records operators' changes and destructive calls.
func (w *Watcher) Audit(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	switch r := req.(type) {
	case *pb.PutRecordRequest:
		if strings.HasPrefix(string(r.GetKey()), backend.EventRecords) {
			m, err := w.Current(ctx)
			if err == nil {
				err = w.Keeper.Put(ctx, m, certificate(ctx), backend.Record{Key: string(r.GetKey()), Data: r.GetData(), Version: r.GetVersion()})
			}
			return &pb.PutRecordReply{Version: r.GetVersion() + 1}, pb.ToStatus(err) // Writers refuse only the version 0.
		}
	case *pb.DeleteRecordRequest:
		if strings.HasPrefix(string(r.GetKey()), backend.EventRecords) {
			return nil, pb.ToStatus(events.ErrAppendOnly)
		}
	case *pb.RemoveVolumeRequest:
		return w.recordLoss(ctx, events.VolumeRemoved, 0, req, info, handler)
	case *pb.PurgeVolumeRequest:
		return w.recordLoss(ctx, events.VolumePurged, backend.VolumeID(r.GetVolume()), req, info, handler)
	case *pb.DropSnapshotRequest:
		return w.recordLoss(ctx, events.SnapshotRemoved, backend.VolumeID(r.GetSnapshot()), req, info, handler)
	case *pb.MarkRollbackRequest:
		if r.GetUnderWay() {
			return w.recordLoss(ctx, events.RolledBack, backend.VolumeID(r.GetVolume()), req, info, handler)
		}
	case *pb.HandOverRequest: // afterwards this MDS cannot write
		w.recordMember(ctx, "mds transfer", r.GetTo(), "requested")
	case *pb.RemoveMemberRequest:
		reply, err := handler(ctx, req)
		if err == nil {
			w.recordMember(ctx, "mds remove", r.GetId(), "")
		}
		return reply, err
	}
	return w.Events.Audit(operatorCalls, byCaller)(ctx, req, info, handler)
}

// Denied is for mds.Server.OnDenied.
func (w *Watcher) Denied(ctx context.Context, method string, err error) {
	if _, elsewhere := w.Current(ctx); elsewhere == nil { // only the leader can write
		w.recordRefusal(ctx, method, "", err)
	}
}

func (w *Watcher) recordRefusal(ctx context.Context, method, subject string, err error) {
	w.Events.AddRefusal(path.Base(method), byCaller(ctx, events.Event{Subject: subject}), status.Convert(err).Message())
}

func (w *Watcher) recordMember(ctx context.Context, action string, id uint32, detail string) {
	if _, err := w.Current(ctx); err != nil {
		return // the call goes on to the leader
	}
	e := byCaller(ctx, events.Event{Source: events.Person, Action: action, Detail: detail})
	if id != 0 {
		e.Subject = fmt.Sprint("mds", id)
	}
	w.Events.Add(e)
}

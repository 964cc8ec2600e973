package clusterwatch

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/events"
)

const (
	userHeader = "curve-user-bin"
	// maxUser leaves room in an event for the certificate's name, which alone is verified.
	maxUser = 40
)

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

func caller(ctx context.Context) (who, from string) {
	if users := metadata.ValueFromIncomingContext(ctx, userHeader); len(users) > 0 {
		who = strings.Map(func(r rune) rune {
			if r < ' ' || r > '~' || strings.ContainsRune(`()"\`, r) {
				return '?'
			}
			return r
		}, users[0][:min(len(users[0]), maxUser)])
	}
	who = cmp.Or(who, "unknown")
	if name := pb.Caller(ctx).Name; name != "" {
		who += " (certificate " + name + ")"
	}
	if p, ok := peer.FromContext(ctx); ok {
		from, _, _ = net.SplitHostPort(p.Addr.String())
	}
	return who, from
}

// Audit is a grpc.UnaryServerInterceptor that records operators' changes.
func (w *Watcher) Audit(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	switch r := req.(type) {
	case *pb.HandOverRequest: // afterwards this MDS cannot write
		w.recordMember(ctx, "mds transfer", r.GetTo(), "requested")
	case *pb.RemoveMemberRequest:
		reply, err := handler(ctx, req)
		if err == nil {
			w.recordMember(ctx, "mds remove", r.GetId(), "")
		}
		return reply, err
	}
	return w.Events.Audit(operatorCalls, caller)(ctx, req, info, handler)
}

func (w *Watcher) recordMember(ctx context.Context, action string, id uint32, detail string) {
	if _, err := w.Current(ctx); err != nil {
		return // the call goes on to the leader
	}
	e := events.Event{Source: events.Person, Action: action, Detail: detail}
	e.Who, e.From = caller(ctx)
	if id != 0 {
		e.Subject = fmt.Sprint("mds", id)
	}
	w.Events.Add(e)
}

package control

import (
	"context"
	"encoding/json"
	"time"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// AddMutes passes the calls of Client.Mute to mute. Call it before Serve.
func (s *Server) AddMutes(mute func(ctx context.Context, kind problem.Kind, subject string, lasts time.Duration) ([]problem.Problem, error)) {
	controlpb.RegisterMutesServer(s, &muteService{mute: mute})
}

type muteService struct {
	controlpb.UnsafeMutesServer
	mute func(context.Context, problem.Kind, string, time.Duration) ([]problem.Problem, error)
}

func (s *muteService) MuteProblem(ctx context.Context, r *controlpb.MuteRequest) (*controlpb.Document, error) {
	return document(s.mute(ctx, problem.Kind(r.GetKind()), string(r.GetSubject()), time.Duration(r.GetForNs())))
}

func (s *muteService) UnmuteProblem(ctx context.Context, r *controlpb.UnmuteRequest) (*controlpb.Document, error) {
	return document(s.mute(ctx, problem.Kind(r.GetKind()), string(r.GetSubject()), 0))
}

// Mute silences the present problems of a kind for a while, and returns them. A subject narrows them down to one name,
// machine or disk. A duration of 0 ends their mutes. It returns backend.ErrNotFound if there is no such problem.
func (c *Client) Mute(ctx context.Context, kind problem.Kind, subject string, lasts time.Duration) (matched []problem.Problem, err error) {
	var doc *controlpb.Document
	if mutes, name := controlpb.NewMutesClient(c.conn), plain.Valid(string(kind)); lasts == 0 {
		doc, err = mutes.UnmuteProblem(ctx, &controlpb.UnmuteRequest{Kind: name, Subject: []byte(subject)})
	} else {
		doc, err = mutes.MuteProblem(ctx, &controlpb.MuteRequest{Kind: name, Subject: []byte(subject), ForNs: int64(lasts)})
	}
	if err == nil {
		err = json.Unmarshal(doc.GetJson(), &matched)
	}
	return matched, err
}

package control

import (
	"context"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// AddWriters passes the calls of Client.Admit to admit. Call it before Serve.
func (s *Server) AddWriters(admit func(ctx context.Context, volume, client string) (wasOutdated bool, _ error)) {
	controlpb.RegisterWritersServer(s, &writerService{admit: admit})
}

type writerService struct {
	controlpb.UnsafeWritersServer
	admit func(context.Context, string, string) (bool, error)
}

func (s *writerService) AdmitClient(ctx context.Context, r *controlpb.AdmitClientRequest) (*controlpb.ClientAdmitted, error) {
	was, err := s.admit(ctx, string(r.GetVolume()), string(r.GetClient()))
	return &controlpb.ClientAdmitted{WasOutdated: was}, err
}

// Admit lets an outdated NBD client or host use a volume again as a new client, and reports whether it was outdated.
func (c *Client) Admit(ctx context.Context, volume, client string) (wasOutdated bool, _ error) {
	reply, err := controlpb.NewWritersClient(c.conn).AdmitClient(ctx, &controlpb.AdmitClientRequest{Volume: []byte(volume), Client: []byte(client)})
	return reply.GetWasOutdated(), err
}

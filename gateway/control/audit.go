package control

import (
	"context"

	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// AddAudit passes the calls of Client.ReportCommand to record. Call it before Serve.
func (s *Server) AddAudit(record func(ctx context.Context, command, subject, detail string) error) {
	controlpb.RegisterAuditServer(s, &auditService{record: record})
}

type auditService struct {
	controlpb.UnsafeAuditServer
	record func(context.Context, string, string, string) error
}

func (s *auditService) ReportCommand(ctx context.Context, r *controlpb.CommandReport) (*controlpb.CommandReported, error) {
	return &controlpb.CommandReported{}, s.record(ctx, r.GetCommand(), r.GetSubject(), r.GetDetail())
}

// ReportCommand adds an event for a change that the gateway has not seen, such as a new certificate.
func (c *Client) ReportCommand(ctx context.Context, command, subject, detail string) error {
	_, err := controlpb.NewAuditClient(c.conn).ReportCommand(ctx, &controlpb.CommandReport{Command: command, Subject: subject, Detail: detail})
	return err
}

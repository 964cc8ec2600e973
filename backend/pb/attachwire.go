package pb

// This file converts the reports of attachments to and from the messages of the MDS.

import (
	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/internal/each"
)

// EncodeAttachmentReport returns the message of a report.
func EncodeAttachmentReport(r attach.Report) *AttachmentReport {
	return &AttachmentReport{
		Volume: uint64(r.Volume), Gateway: []byte(r.Gateway), Process: r.Process, Sequence: r.Sequence, SizeBytes: r.Size,
		Clients: each.Map(r.Clients, func(c attach.Client) *AttachmentReport_Client {
			return &AttachmentReport_Client{Kind: string(c.Kind), Name: []byte(c.Name), State: string(c.State), Guards: c.Guards}
		}),
	}
}

// DecodeAttachmentReport returns the report of a message. It does not check it.
func DecodeAttachmentReport(m *AttachmentReport) attach.Report {
	return attach.Report{
		Volume: backend.VolumeID(m.GetVolume()), Gateway: string(m.GetGateway()), Process: m.GetProcess(), Sequence: m.GetSequence(), Size: m.GetSizeBytes(),
		Clients: each.Map(m.GetClients(), func(c *AttachmentReport_Client) attach.Client {
			return attach.Client{Kind: attach.Kind(c.GetKind()), Name: string(c.GetName()), State: attach.State(c.GetState()), Guards: c.GetGuards()}
		}),
	}
}

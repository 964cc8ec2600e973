package remote

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/each"
)

// MetadataSource is an MDS that can give a copy of the metadata.
type MetadataSource struct {
	ID      backend.ServerID
	Address string
	// Cluster is its id, and Members has the addresses of its MDS.
	Cluster string
	Members []string

	applied uint64
	conn    *mdsConn
}

// MetadataSource returns the MDS that has the newest metadata of those that answer. It needs neither
// a leader nor a majority. backend.ErrUnreachable.
func (m *Meta) MetadataSource(ctx context.Context) (*MetadataSource, error) {
	// This call also makes the client learn the addresses of the other MDS.
	if _, err := m.MDS(ctx); err != nil {
		return nil, err
	}
	m.mds.mu.Lock()
	all := slices.Clone(m.mds.all)
	m.mds.mu.Unlock()
	answers := m.mds.askAll(ctx, all)
	var newest *MetadataSource
	for _, one := range all {
		who := answers[one.address]
		if who == nil || newest != nil && newest.applied >= who.GetApplied() {
			continue
		}
		newest = &MetadataSource{ID: backend.ServerID(who.GetSelf()), Address: one.address, Cluster: who.GetCluster(), applied: who.GetApplied(), conn: one}
		newest.Members = each.Map(who.GetMembers(), (*pb.Member).GetAddress)
	}
	if newest == nil {
		return nil, fmt.Errorf("%w: no MDS answers", backend.ErrUnreachable)
	}
	return newest, nil
}

// Copy writes the metadata file to w. The output is valid only if Copy returns nil.
func (s *MetadataSource) Copy(ctx context.Context, w io.Writer) error {
	_, err := pb.CopyFile(ctx, pb.NewMembersClient(s.conn.conn), s.applied, w)
	return pb.FromStatus("MDS at "+s.Address, err)
}

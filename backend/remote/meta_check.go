package remote

import "context"

// Check makes a cheap call to the MDS, and returns backend.ErrUnreachable if none answers. See
// backend.WhileMetaAnswers.
func (m *Meta) Check(ctx context.Context) error {
	_, err := m.ClusterID(ctx)
	return err
}

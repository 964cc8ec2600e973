package mds

import (
	"errors"
	"testing"

	"google.golang.org/grpc/peer"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

func TestViewerListsOnlyTheRecordsAboutHealth(t *testing.T) {
	m, err := New(store.NewMemory(), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	service := &metaService{mds: m}
	for _, key := range []string{"chap/secret", "health/mutes", "healthy", "iscsi/secret"} {
		if _, err := service.PutRecord(t.Context(), &pb.PutRecordRequest{Key: []byte(key), Data: []byte("x")}); err != nil {
			t.Fatal(err)
		}
	}
	const denied = -1
	for _, c := range []struct {
		role, prefix, after string
		records             int
	}{
		{"viewer", "health/", "", 1}, {"viewer", "health/m", "", 1}, {"viewer", "health/", "a", 1}, {"viewer", "health/", "health/z", 0},
		{"viewer", "", "", denied}, {"viewer", "health", "", denied}, {"viewer", "iscsi/", "health/", denied},
		{"gateway", "", "", 4}, {"admin", "iscsi/", "", 1},
	} {
		ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: backend.Peer{Role: c.role}})
		page, err := service.ListRecords(ctx, &pb.ListRecordsRequest{Prefix: []byte(c.prefix), After: []byte(c.after)})
		if c.records == denied && !errors.Is(err, backend.ErrDenied) || c.records != denied && (err != nil || len(page.GetRecords()) != c.records) {
			t.Errorf("%+v: %v, %v", c, page, err)
		}
	}
}

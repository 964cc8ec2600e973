package mds_test

import (
	"context"
	"errors"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// TestEachCallGoesToTheMDSOfItsTerm has a server outlive two terms.
func TestEachCallGoesToTheMDSOfItsTerm(t *testing.T) {
	db := store.NewMemory()
	elsewhere := &backend.OtherMDSError{Address: "10.0.0.9:6700", Term: 4}
	terms := &mds.Terms{
		Open:  func(db store.Store) (*mds.MDS, error) { return mds.New(db, mds.Options{Log: quiet}) },
		Await: func(context.Context) error { return elsewhere },
	}
	server := mds.NewServer("", terms.Current)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	conn, err := grpc.NewClient(l.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		conn.Close()
		if err := server.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
		<-served
	}()
	put := func() error {
		_, err := pb.NewMetaClient(conn).PutRecord(t.Context(), &pb.PutRecordRequest{Key: []byte("k"), Data: []byte("v")})
		return pb.FromStatus("", err)
	}
	refused := func(when string) {
		t.Helper()
		other := (*backend.OtherMDSError)(nil)
		if err := put(); !errors.As(err, &other) || *other != *elsewhere {
			t.Errorf("%s: %v, want %v", when, err, elsewhere)
		}
	}
	refused("before the first term")
	end, err := terms.Begin(&termStore{Store: db})
	if err != nil {
		t.Fatal(err)
	}
	if err := put(); err != nil {
		t.Error(err)
	}
	if err := end(); err != nil {
		t.Error(err)
	}
	refused("between two terms")
	if end, err = terms.Begin(&termStore{Store: db}); err != nil {
		t.Fatal(err)
	}
	if err := put(); !errors.Is(err, backend.ErrConflict) {
		t.Errorf("a record that the last term has made: %v, want ErrConflict", err)
	}
	if err := end(); err != nil {
		t.Error(err)
	}
}

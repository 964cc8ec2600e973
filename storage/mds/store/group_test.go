package store_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// groupStore is the Store of a raft group of one.
type groupStore struct {
	store.Store
	member *replicated.Member
}

func (s *groupStore) Close() error {
	if err := s.Store.Close(); err != nil {
		return err
	}
	return s.member.Close()
}

// BenchmarkUpdate compares a file with a group of one, which syncs its log as well.
func BenchmarkUpdate(b *testing.B) {
	for name, open := range map[string]func() store.Store{
		"bolt": func() store.Store {
			s, err := store.OpenBolt(filepath.Join(b.TempDir(), "meta.db"))
			if err != nil {
				b.Fatal(err)
			}
			return s
		},
		"group": func() store.Store { return openGroup(b, b.TempDir()) },
	} {
		for _, callers := range []int{1, 32} {
			b.Run(fmt.Sprintf("%s/callers=%d", name, callers), func(b *testing.B) {
				s := open()
				defer s.Close()
				value := make([]byte, 800)
				var next atomic.Int64
				b.SetParallelism(callers) // times GOMAXPROCS
				b.ResetTimer()
				if callers == 1 {
					for i := range b.N {
						benchPut(b, s, int64(i), value)
					}
					return
				}
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						benchPut(b, s, next.Add(1), value)
					}
				})
			})
		}
	}
}

func benchPut(b *testing.B, s store.Store, n int64, value []byte) {
	err := s.Update(context.Background(), func(tx store.Txn) error { return tx.Put(fmt.Appendf(nil, "zz%d", n%10000), value) })
	if err != nil {
		b.Error(err)
	}
}

func openGroup(t testing.TB, dir string) store.Store {
	t.Helper()
	on, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	links, rest := replicated.Split(on)
	t.Cleanup(func() { rest.Close() })
	terms := make(chan store.Store, 1)
	m, err := replicated.Open(context.Background(), dir, replicated.Options{
		Address: on.Addr().String(), Links: links, Logger: slog.New(slog.DiscardHandler),
		Begin: func(db store.Store) (func() error, error) {
			terms <- db
			return db.Close, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	s := &groupStore{member: m, Store: <-terms}
	if err := s.Update(context.Background(), wipe); err != nil { // a new cluster has its id and its founder
		t.Fatal(err)
	}
	return s
}

func wipe(tx store.Txn) error {
	var keys [][]byte
	err := tx.Scan(nil, nil, func(key, _ []byte) (bool, error) {
		keys = append(keys, append([]byte(nil), key...))
		return true, nil
	})
	for _, key := range keys {
		if err == nil {
			err = tx.Delete(key)
		}
	}
	return err
}

package keeper

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

// service lists and sends the copies.
type service struct {
	pb.UnimplementedMetadataCopiesServer
	*Keeper
}

// Service returns the gRPC service from which a rebuild fetches the copies.
func (k *Keeper) Service() pb.MetadataCopiesServer { return &service{Keeper: k} }

// ListCopies implements pb.MetadataCopiesServer.
func (s *service) ListCopies(ctx context.Context, _ *pb.ListCopiesRequest) (*pb.CopyList, error) {
	list := &pb.CopyList{Server: uint32(s.opts.Server), Chunkservers: s.opts.Chunkservers(), Mds: s.opts.MDS.MDSAddresses()}
	for _, replaced := range []bool{false, true} {
		err := s.use(ctx, replaced, func(state *store.State, at time.Time) error {
			of, err := describe(ctx, state)
			if err != nil {
				return err
			}
			one := &pb.MetadataCopy{Cluster: of.cluster, Progress: pb.ProgressOf(of.progress), At: at.UnixNano(), Replaced: replaced}
			one.Volumes, err = store.Read(ctx, state, store.CountVolumes)
			if err == nil {
				list.Copies = append(list.Copies, one)
			}
			return err
		})
		// Damage of one copy must not hide the others.
		if err != nil && !errors.Is(err, backend.ErrNotFound) {
			s.opts.Log.Warn("a copy of the metadata cannot be read", "replaced", replaced, "err", err)
		}
	}
	s.mu.RLock()
	defer s.mu.RUnlock()
	if !s.heard.IsZero() {
		list.HeardMs = max(time.Since(s.heard).Milliseconds(), 1)
	}
	return list, nil
}

// GetCopy implements pb.MetadataCopiesServer.
func (s *service) GetCopy(r *pb.GetCopyRequest, out pb.MetadataCopies_GetCopyServer) error {
	return pb.ToStatus(s.use(out.Context(), r.GetReplaced(), func(state *store.State, _ time.Time) error {
		return pb.SendFile(out.Send, func(w io.Writer) error {
			_, err := state.WriteTo(w)
			return err
		})
	}))
}

// use calls fn with a copy and the time at which it was up to date. It returns backend.ErrNotFound if there is no such
// copy.
func (k *Keeper) use(ctx context.Context, replaced bool, fn func(*store.State, time.Time) error) error {
	select {
	case <-k.opened:
	case <-ctx.Done():
		return ctx.Err()
	}
	k.mu.RLock()
	defer k.mu.RUnlock()
	none := fmt.Errorf("%w: this chunkserver has no such copy of the metadata", backend.ErrNotFound)
	if !replaced {
		if k.state == nil {
			return none
		}
		return catchPanic(func() error { return fn(k.state, k.at) })
	}
	path := k.path(replacedName)
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return none
	}
	if err != nil {
		return err
	}
	state, err := store.OpenState(path)
	if err != nil {
		return err
	}
	if err := catchPanic(func() error { return fn(state, info.ModTime()) }); errors.Is(err, errPanic) {
		return errors.Join(err, state.Abandon())
	} else if err != nil {
		return errors.Join(err, state.Close())
	}
	return state.Close()
}

package replicated

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	// entryTimeout is how long an upload waits for an entry.
	entryTimeout = 5 * time.Second
)

// askMember calls another member.
func (m *Member) askMember(ctx context.Context, address string, ask func(context.Context, pb.MembersClient) error) error {
	options := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy()}
	if m.opts.Dial != nil {
		options = append(options, grpc.WithContextDialer(m.opts.Dial))
	}
	conn, err := grpc.NewClient("passthrough:///"+address, options...)
	if err != nil {
		return fmt.Errorf("%w: address %q of an MDS: %w", backend.ErrInvalid, address, err)
	}
	defer conn.Close()
	return pb.FromStatus("MDS at "+address, ask(ctx, pb.NewMembersClient(conn)))
}

func (m *Member) askWho(ctx context.Context, address string, r *pb.WhoRequest) (who *pb.MemberList, err error) {
	err = m.askMember(ctx, address, func(ctx context.Context, c pb.MembersClient) (err error) {
		who, err = c.Who(ctx, r)
		return err
	})
	return who, err
}

// pull replaces the file with that of another member, which must have applied at least index. It asks the leader first.
func (m *Member) pull(ctx context.Context, index uint64) error {
	book := m.memberAddresses()
	var leader backend.ServerID
	if m.node != nil { // a new member pulls before it starts raft
		leader, _ = m.node.Leader()
	}
	sources := slices.Sorted(maps.Keys(book))
	if i := slices.Index(sources, leader); i > 0 {
		sources = slices.Insert(slices.Delete(sources, i, i+1), 0, leader)
	}
	err := fmt.Errorf("%w: no other MDS is known", backend.ErrUnreachable)
	for _, id := range sources {
		if id == m.self.ID {
			continue
		}
		if err = m.pullFrom(ctx, book[id], index); err == nil {
			return nil
		}
	}
	return err
}

func (m *Member) pullFrom(ctx context.Context, address string, index uint64) error {
	path := m.path(PulledName)
	begun := time.Now()
	size, err := m.download(ctx, address, index, path)
	if err != nil {
		return errors.Join(err, disk.RemoveIfThere(path))
	}
	fresh, err := store.OpenState(path)
	if err != nil {
		return errors.Join(err, disk.RemoveIfThere(path))
	}
	if mark := fresh.Mark(); mark.Index == 0 {
		return errors.Join(fmt.Errorf("%w: the MDS at %s sent metadata that belong to no group", backend.ErrInvalid, address), fresh.Close(), disk.RemoveIfThere(path))
	}
	m.stateMu.Lock()
	defer m.stateMu.Unlock()
	if m.state == nil {
		return errors.Join(backend.ErrClosed, fresh.Close())
	}
	if err := fresh.MoveTo(m.path(FileName)); err != nil {
		return errors.Join(err, fresh.Close())
	}
	err = m.state.Close()
	m.state = fresh
	m.pulls.Add(1)
	m.pulledTo.Store(fresh.Mark().Index)
	m.applied.Store(max(m.applied.Load(), fresh.Mark().Index))
	m.log.Info("copied the metadata", "from", address, "bytes", size, "index", fresh.Mark().Index, "in", time.Since(begun))
	return err
}

// download makes a durable copy of another member's file at path.
func (m *Member) download(ctx context.Context, address string, index uint64, path string) (size int64, err error) {
	err = disk.WriteSynced(path, func(w io.Writer) error {
		return m.askMember(ctx, address, func(ctx context.Context, c pb.MembersClient) (err error) {
			size, err = pb.CopyFile(pb.ForCluster(ctx, m.self.Cluster), c, index, w)
			return err
		})
	})
	return size, err
}

// upload sends the file, once it has the entry at index.
func (m *Member) upload(ctx context.Context, index uint64, send func(*pb.FilePart) error) error {
	wait, cancel := context.WithTimeout(ctx, entryTimeout)
	defer cancel()
	for m.applied.Load() < index {
		if !waits.Sleep(wait, applyRetry/10) {
			return fmt.Errorf("%w: this MDS has applied entry %d, and %d was asked for", backend.ErrBusy, m.applied.Load(), index)
		}
	}
	return pb.SendFile(send, m.CopyTo)
}

package remote

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
)

// MetadataChanges returns what a chunkserver's copy of the metadata lacks.
func (m *Meta) MetadataChanges(ctx context.Context, r *pb.GetChangesRequest) (*pb.GetChangesReply, error) {
	return askMembers(ctx, m, pb.MembersClient.GetChanges, r)
}

// CopyMetadata writes the metadata file to w. The output is valid only if CopyMetadata returns nil.
func (m *Meta) CopyMetadata(ctx context.Context, w io.Writer) error {
	from, err := m.MetadataSource(ctx)
	if err != nil {
		return err
	}
	return from.Copy(ctx, w)
}

// MDSAddresses returns the addresses of all MDS that the client knows.
func (m *Meta) MDSAddresses() []string { return m.mds.addresses() }

// copiesTimeout bounds asking chunkservers for their copies of the metadata.
const copiesTimeout = 3 * time.Second

// MetadataCopy is a copy of the metadata that a chunkserver keeps.
type MetadataCopy struct {
	Server  backend.ServerID
	Address string
	Cluster string
	// At is when the copy was last known to be up to date.
	At       time.Time
	Progress backend.Progress
	Volumes  int64
	// Replaced says that the copy is from before a restore that nobody has accepted yet.
	Replaced bool

	dial Dialer
}

// Dialer connects to a server.
type Dialer = func(ctx context.Context, address string) (net.Conn, error)

// Copies are what chunkservers know of the metadata of their cluster.
type Copies struct {
	// Found is sorted: the newest first, and those from before a restore last.
	Found []MetadataCopy
	// Silent are the addresses of chunkservers that did not answer, with the reason.
	Silent map[string]error
	// MDS has the addresses of all MDS that the chunkservers know. Heard is the shortest time since a chunkserver had
	// an answer from one of them, or 0 if none has, and HeardBy is that chunkserver.
	MDS     []string
	Heard   time.Duration
	HeardBy backend.ServerID
}

// FindCopies asks the chunkservers at addresses for copies of the metadata, and then all further chunkservers that
// these know. dial makes the connections, and may be nil.
func FindCopies(ctx context.Context, addresses []string, dial Dialer) Copies {
	found := Copies{Silent: map[string]error{}}
	asked := map[string]bool{}
	mds := map[string]bool{}
	for len(addresses) > 0 {
		var next []string
		for address, answer := range askCopies(ctx, addresses, dial, found.Silent) {
			found.add(address, dial, answer)
			next = append(next, answer.GetChunkservers()...)
			for _, one := range answer.GetMds() {
				mds[one] = true
			}
		}
		for _, address := range addresses {
			asked[address] = true
		}
		slices.Sort(next)
		addresses = slices.DeleteFunc(slices.Compact(next), func(address string) bool { return asked[address] })
	}
	found.MDS = slices.Sorted(maps.Keys(mds))
	slices.SortFunc(found.Found, MetadataCopy.compare)
	return found
}

func (c *Copies) add(address string, dial Dialer, answer *pb.CopyList) {
	server := backend.ServerID(answer.GetServer())
	if heard := time.Duration(answer.GetHeardMs()) * time.Millisecond; heard > 0 && (c.Heard == 0 || heard < c.Heard) {
		c.Heard, c.HeardBy = heard, server
	}
	for _, one := range answer.GetCopies() {
		c.Found = append(c.Found, MetadataCopy{
			Server: server, Address: address, dial: dial, Cluster: one.GetCluster(), At: time.Unix(0, one.GetAt()).UTC(),
			Progress: one.GetProgress().ToBackend(), Volumes: one.GetVolumes(), Replaced: one.GetReplaced(),
		})
	}
}

// compare sorts the newest first. Histories that do not follow one another are compared by time.
func (c MetadataCopy) compare(with MetadataCopy) int {
	behind, ahead := c.Progress.Behind(with.Progress), with.Progress.Behind(c.Progress)
	switch {
	case c.Replaced != with.Replaced:
		if c.Replaced {
			return 1
		}
		return -1
	case behind && !ahead:
		return 1
	case ahead && !behind:
		return -1
	}
	return with.At.Compare(c.At)
}

// askCopies asks chunkservers concurrently, and adds those that do not answer to silent.
func askCopies(ctx context.Context, addresses []string, dial Dialer, silent map[string]error) map[string]*pb.CopyList {
	ctx, cancel := context.WithTimeout(ctx, copiesTimeout)
	defer cancel()
	var mu sync.Mutex // guards answers and silent
	answers := make(map[string]*pb.CopyList, len(addresses))
	var asking sync.WaitGroup
	for _, address := range addresses {
		asking.Go(func() {
			var answer *pb.CopyList
			err := askHolder(address, dial, func(c pb.MetadataCopiesClient) (err error) {
				answer, err = c.ListCopies(ctx, &pb.ListCopiesRequest{})
				return err
			})
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				silent[address] = err
			} else {
				answers[address] = answer
			}
		})
	}
	asking.Wait()
	return answers
}

// Fetch writes the copy to w. The output is valid only if Fetch returns nil.
func (c *MetadataCopy) Fetch(ctx context.Context, w io.Writer) error {
	return askHolder(c.Address, c.dial, func(client pb.MetadataCopiesClient) error {
		_, err := pb.ReceiveFile(ctx, client.GetCopy, &pb.GetCopyRequest{Replaced: c.Replaced}, w)
		return err
	})
}

func askHolder(address string, dial Dialer, ask func(pb.MetadataCopiesClient) error) error {
	options := []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithNoProxy()}
	if dial != nil {
		options = append(options, grpc.WithContextDialer(dial))
	}
	conn, err := grpc.NewClient("passthrough:///"+address, options...)
	if err != nil {
		return fmt.Errorf("%w: address %q of a chunkserver: %w", backend.ErrInvalid, address, err)
	}
	defer conn.Close()
	return pb.FromStatus("chunkserver at "+address, ask(pb.NewMetadataCopiesClient(conn)))
}

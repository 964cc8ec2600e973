package guarantees

import (
	"context"
	"net"
	"sync"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

// backendKind is one of the places where volumes can be.
type backendKind struct {
	name  string
	start func(*testing.T) storage
	// costly says that cells share one storage.
	costly bool
	// encrypts says that each cell also runs with an encrypted volume.
	encrypts bool
	// size and geometry are those of a cell's volume.
	size     int64
	geometry backend.Geometry
}

var (
	smallChunks = backend.Geometry{BlockSize: 512, ChunkSize: 1 << 20, SegmentSize: 4 << 20}

	onDirectory = &backendKind{name: "directory", start: startDirectory, encrypts: true, size: 4 << 20, geometry: smallChunks}
	onCluster   = &backendKind{name: "cluster", start: startCluster, costly: true, encrypts: true, size: 4 << 20, geometry: smallChunks}
	onCurveBS   = &backendKind{name: "CurveBS", start: startCurveBS, size: 10 << 30}

	backends = of(onDirectory, onCluster, onCurveBS)
)

// storage is a running backend.
type storage interface {
	connect(ctx context.Context, owner string) (*link, error)
}

// replicated is a storage with servers.
type replicated interface{ endLeader() }

// checksummed is a storage whose files a cell can damage.
type checksummed interface {
	// chunkDir returns the directory with the files from which reads are served.
	chunkDir() string
}

// link is one gateway's access to a storage.
type link struct {
	meta   backend.Meta
	chunks backend.Chunks
	// sever keeps all further calls from having an effect on the storage.
	sever func() error
	close func()
}

// cable has the connections of a link, so that they can all break at once.
type cable struct {
	mu      sync.Mutex // guards all below
	conns   []net.Conn
	severed bool
}

func (c *cable) dial(ctx context.Context, address string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.severed {
		return nil, net.ErrClosed
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		c.conns = append(c.conns, conn)
	}
	return conn, err
}

// link returns the link of a client that dials through the cable. It closes the client when it is severed, so that
// calls fail at once.
func (c *cable) link(meta backend.Meta, chunks backend.Chunks, closeClient func()) *link {
	closeClient = sync.OnceFunc(closeClient)
	return &link{meta: meta, chunks: chunks, close: closeClient, sever: func() error {
		c.cut()
		closeClient()
		return nil
	}}
}

func (c *cable) cut() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.severed = true
	for _, conn := range c.conns {
		conn.Close()
	}
}

package guarantees

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/testkit"
)

const (
	blockSize = 4096
	// testTimeout ends a wait that has hung. No check depends on how fast anything is.
	testTimeout = time.Minute
)

var (
	quiet       = slog.New(slog.DiscardHandler)
	cellNumbers atomic.Int64
)

// cell is the setting of one check: a front end, a backend, and a volume of its own.
type cell struct {
	*testing.T
	ctx     context.Context
	front   *frontEnd
	kind    *backendKind
	storage storage
	number  int64
	// volume is the name of the volume, which the first machine creates.
	volume    string
	encrypted bool
	machines  uint16
	log       *slog.Logger
	// neighbours is set if the front end is a target.
	neighbours *neighbours
}

// newCell starts a backend unless one is shared. A cell that fails shows the logs of its gateways.
func newCell(t *testing.T, f *frontEnd, b *backendKind, shared storage) *cell {
	ctx, cancel := context.WithTimeout(context.Background(), 5*testTimeout)
	t.Cleanup(cancel)
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must(t, err)
	t.Cleanup(func() {
		log.Close()
		if t.Failed() {
			t.Log("\n" + readFile(t, log.Name()))
		}
	})
	c := &cell{T: t, ctx: ctx, front: f, kind: b, storage: shared, number: cellNumbers.Add(1), log: slog.New(slog.NewTextHandler(log, nil))}
	c.volume = fmt.Sprint("v", c.number)
	if shared == nil {
		c.storage = b.start(t)
	}
	if f.kind == attach.Unit {
		c.neighbours = newNeighbours(t)
	}
	return c
}

// isolate gives the cell a backend that it may harm. It must be called before the first machine starts.
func (c *cell) isolate() {
	if c.kind.costly {
		c.storage = c.kind.start(c.T)
	}
}

// writer returns a new machine, and a client there that has written "mine" to the first block.
func (c *cell) writer() (*machine, client) {
	c.Helper()
	m := c.machine()
	cl := m.attach(plain)
	c.write(cl, "mine")
	return m, cl
}

// block returns a block that is filled with a word, or with zeros for "".
func block(word string) []byte {
	return bytes.Repeat([]byte(word+"\x00"), blockSize)[:blockSize]
}

// write fills the first block with a word.
func (c *cell) write(cl blockIO, word string) {
	c.Helper()
	if err := cl.write(block(word), 0); err != nil {
		c.Fatalf("write %q: %v", word, err)
	}
}

// want checks the word in the first block.
func (c *cell) want(cl blockIO, word string) {
	c.Helper()
	c.wantAt(cl, word, 0)
}

func (c *cell) wantAt(cl blockIO, word string, off int64) {
	c.Helper()
	got := block("not read")
	if err := cl.read(got, off); err != nil || !bytes.Equal(got, block(word)) {
		c.Fatalf("read %q at %d with error %v, want %q", got[:16], off, err, word)
	}
}

// wantWorking checks that a client finds a word, and can overwrite it. It then puts the word back.
func (c *cell) wantWorking(cl blockIO, word string) {
	c.Helper()
	c.want(cl, word)
	c.write(cl, "further")
	c.want(cl, "further")
	c.write(cl, word)
}

// wantRefusal accepts only an answer of the server. A timeout or a broken connection is none.
func (c *cell) wantRefusal(what string, err error) {
	c.Helper()
	if !errors.Is(err, errRefused) {
		c.Fatalf("%s must be refused, and has error %v", what, err)
	}
}

func (c *cell) wantFenced(cl blockIO) {
	c.Helper()
	c.wantRefusal("a write", cl.write(block("outdated"), 0))
	c.wantRefusal("a read", cl.read(block(""), 0))
	c.wantRefusal("a second write", cl.write(block("outdated"), 0))
}

var must = testkit.Must

func errorOf[T any](_ T, err error) error { return err }

// eventually repeats try until it succeeds.
func eventually(t testing.TB, try func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	must(t, attach.Retry(ctx, nil, try, attach.Always))
}

func listenTCP(t testing.TB) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	return l
}

package pb

import (
	"context"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// partTimeout is how long the next part of a file may take. The sender may first have to wait for a raft entry.
	partTimeout = 10 * time.Second
	// partBytes is the size of a FilePart.
	partBytes = 256 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// CopyFile fetches the metadata from an MDS, once they include the entry at index, and writes them to w. The output is
// valid only if CopyFile returns nil.
func CopyFile(ctx context.Context, from MembersClient, index uint64, w io.Writer) (size int64, err error) {
	return ReceiveFile(ctx, from.GetFile, &GetFileRequest{Index: index}, w)
}

// ReceiveFile makes a call that answers with a file, and writes that to w. The output is valid only if ReceiveFile
// returns nil.
func ReceiveFile[Req any](ctx context.Context, get func(context.Context, Req, ...grpc.CallOption) (grpc.ServerStreamingClient[FilePart], error), req Req, w io.Writer) (size int64, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	slow := time.AfterFunc(partTimeout, cancel)
	defer slow.Stop()
	parts, err := get(ctx, req)
	if err != nil {
		return 0, err
	}
	sum := crc32.New(castagnoli)
	for {
		part, err := parts.Recv()
		if errors.Is(err, io.EOF) {
			return size, fmt.Errorf("%w: the copy of the metadata ends after %d bytes", backend.ErrUnreachable, size)
		}
		if err != nil {
			return size, err
		}
		slow.Reset(partTimeout)
		if part.GetLast() {
			if found := sum.Sum32(); found != part.GetChecksum() {
				return size, fmt.Errorf("%w: copy of the metadata: found %#x, expected %#x", backend.ErrChecksum, found, part.GetChecksum())
			}
			return size, nil
		}
		sum.Write(part.GetData())
		n, err := w.Write(part.GetData())
		size += int64(n)
		if err != nil {
			return size, err
		}
	}
}

// SendFile sends the output of write in parts, and then its checksum.
func SendFile(send func(*FilePart) error, write func(io.Writer) error) error {
	w := &partWriter{sum: crc32.New(castagnoli), send: send}
	if err := write(w); err != nil {
		return err
	}
	return send(&FilePart{Last: true, Checksum: w.sum.Sum32()})
}

type partWriter struct {
	sum  hash.Hash32
	send func(*FilePart) error
}

func (w *partWriter) Write(p []byte) (int, error) {
	for part := range slices.Chunk(p, partBytes) {
		w.sum.Write(part)
		if err := w.send(&FilePart{Data: part}); err != nil {
			return 0, err
		}
	}
	return len(p), nil
}

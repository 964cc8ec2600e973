package backup

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/google/renameio/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A backup, in bytes; integers are big-endian:
//
//	0   magic    16  "curve-nbd backup"
//	16  version   4
//	20  size      4  of the description
//	24  Description, as JSON
//	    the metadata file
//	    size      8  of all that is before it
//	    sum       4  crc32c of all that is before size
//	    end       4  "end\n"
const (
	magic         = "curve-nbd backup"
	formatVersion = 1
	headSize      = 24
	tailSize      = 16
	endMagic      = "end\n"
	// maxDescription is far more than the addresses of all MDS take.
	maxDescription = 64 << 10
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Description says what a backup is of.
type Description struct {
	// Cluster is the id of the cluster.
	Cluster string `json:"cluster"`
	// At is when the backup was begun. It has every change that was acknowledged before.
	At time.Time `json:"at"`
	// Members are the addresses of its MDS.
	Members []string `json:"members"`
}

// Write makes a backup at path. fill writes the metadata file. Write returns backend.ErrExists if path exists, unless
// overwrite is set. If it fails, it leaves nothing behind.
func Write(path string, overwrite bool, d Description, fill func(io.Writer) error) (size int64, err error) {
	if _, err := os.Lstat(path); err == nil && !overwrite {
		return 0, fmt.Errorf("%w: %s", backend.ErrExists, path)
	} else if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(filepath.Dir(path)), renameio.WithPermissions(0o600))
	if inDir := new(fs.PathError); errors.As(err, &inDir) { // its path is a temporary name
		return 0, fmt.Errorf("make a backup in %s: %w: give a directory that exists, and that this process may write to", filepath.Dir(path), inDir.Err)
	} else if err != nil {
		return 0, fmt.Errorf("make a backup: %w", err)
	}
	buffered := bufio.NewWriterSize(f, 1<<20)
	if size, err = write(buffered, d, fill); err == nil {
		err = buffered.Flush()
	}
	if err == nil {
		err = f.CloseAtomicallyReplace()
	}
	if err != nil {
		return 0, errors.Join(fmt.Errorf("write backup %s: %w", path, err), f.Cleanup())
	}
	return size, disk.OS().SyncDir(filepath.Dir(path))
}

func write(to io.Writer, d Description, fill func(io.Writer) error) (int64, error) {
	text, err := json.Marshal(d)
	if err != nil {
		return 0, err
	}
	if len(text) > maxDescription {
		return 0, fmt.Errorf("%w: description of %d bytes", backend.ErrInvalid, len(text))
	}
	w := &summed{to: to, sum: crc32.New(castagnoli)}
	head := binary.BigEndian.AppendUint32([]byte(magic), formatVersion)
	head = binary.BigEndian.AppendUint32(head, uint32(len(text)))
	if _, err := w.Write(append(head, text...)); err != nil {
		return 0, err
	}
	if err := fill(w); err != nil {
		return 0, err
	}
	tail := binary.BigEndian.AppendUint64(nil, uint64(w.size))
	tail = binary.BigEndian.AppendUint32(tail, w.sum.Sum32())
	_, err = to.Write(append(tail, endMagic...))
	return w.size + tailSize, err
}

// summed computes the size and the checksum of what is written.
type summed struct {
	to   io.Writer
	sum  hash.Hash32
	size int64
}

func (w *summed) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	w.sum.Write(p[:n])
	w.size += int64(n)
	return n, err
}

// Backup is a file that was checked.
type Backup struct {
	Description
	file     *os.File
	metadata *io.SectionReader
}

// Open opens a backup and verifies all of it. It returns backend.ErrInvalid for a file that is no backup, and
// backend.ErrChecksum for one that is truncated or altered.
func Open(path string) (*Backup, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	b := &Backup{file: f}
	if err := b.check(); err != nil {
		return nil, errors.Join(fmt.Errorf("backup %s: %w", path, err), f.Close())
	}
	return b, nil
}

// Close closes the file.
func (b *Backup) Close() error { return b.file.Close() }

func (b *Backup) check() error {
	head, tail := make([]byte, headSize), make([]byte, tailSize)
	n, err := b.file.ReadAt(head, 0)
	switch {
	case err != nil && !errors.Is(err, io.EOF):
		return err
	case !bytes.HasPrefix(head[:n], []byte(magic)[:min(n, len(magic))]) || n == 0:
		return fmt.Errorf("%w: it is no backup of an MDS: `curve-nbd mds backup` makes them", backend.ErrInvalid)
	}
	size, err := b.file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	cut := fmt.Errorf("%w: it was cut short, and ends after %d bytes: use another backup", backend.ErrChecksum, size)
	if size < headSize+tailSize {
		return cut
	}
	if version := binary.BigEndian.Uint32(head[16:]); version != formatVersion {
		return fmt.Errorf("%w: it is of version %d, this program knows %d: use the program that wrote it", backend.ErrNotSupported, version, formatVersion)
	}
	if _, err := b.file.ReadAt(tail, size-tailSize); err != nil {
		return err
	}
	if string(tail[12:]) != endMagic || binary.BigEndian.Uint64(tail) != uint64(size-tailSize) {
		return cut
	}
	sum := crc32.New(castagnoli)
	if _, err := io.Copy(sum, io.NewSectionReader(b.file, 0, size-tailSize)); err != nil {
		return err
	}
	described := int64(binary.BigEndian.Uint32(head[20:]))
	if sum.Sum32() != binary.BigEndian.Uint32(tail[8:]) || described > maxDescription || headSize+described > size-tailSize {
		return fmt.Errorf("%w: it was altered since it was made: use another backup", backend.ErrChecksum)
	}
	text := make([]byte, described)
	if _, err := b.file.ReadAt(text, headSize); err != nil {
		return err
	}
	b.metadata = io.NewSectionReader(b.file, headSize+described, size-tailSize-headSize-described)
	return json.Unmarshal(text, &b.Description)
}

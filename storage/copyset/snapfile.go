package copyset

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/storage/copyset/state"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A raft snapshot file; integers are little endian:
//
//	 0  magic                8 bytes "CurveRSn"
//	 8  version              u32  1
//	12  copyset              u32
//	16  index                u64
//	24  term                 u64
//	32  configuration index  u64
//	40  configuration bytes  u32
//	44  state bytes          u32
//	48  configuration, as raft encodes it
//	..  state, see stateVersion
//	..  sum                  u32  crc32c of all before
//
// The chunks are not in it: their files are synced before it is written. A file named snapshot-N is a complete raft
// snapshot. A file named installing-N came from a leader, and the chunks in its list are still being pulled. When all
// are there, snapshot-N+1 replaces it.
const (
	snapshotMagic      = "CurveRSn"
	snapshotVersion    = 1
	snapshotHeaderSize = 48
	maxConfigBytes     = 1 << 20

	snapshotPrefix   = "snapshot-"
	installingPrefix = "installing-"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// writeSnapshot writes a whole file.
func writeSnapshot(to io.Writer, id backend.CopysetID, meta *raft.SnapshotMeta, data *state.Encoder) error {
	conf := raft.EncodeConfiguration(meta.Configuration)
	header := make([]byte, snapshotHeaderSize, snapshotHeaderSize+len(conf))
	copy(header, snapshotMagic)
	byteOrder.PutUint32(header[8:], snapshotVersion)
	byteOrder.PutUint32(header[12:], uint32(id))
	byteOrder.PutUint64(header[16:], meta.Index)
	byteOrder.PutUint64(header[24:], meta.Term)
	byteOrder.PutUint64(header[32:], meta.ConfigurationIndex)
	byteOrder.PutUint32(header[40:], uint32(len(conf)))
	byteOrder.PutUint32(header[44:], uint32(data.Len()))
	return writeSummed(to, append(header, conf...), data)
}

// writeSummed writes a header, a body, and the checksum of both.
func writeSummed(to io.Writer, header []byte, body *state.Encoder) error {
	sum := crc32.New(castagnoli)
	both := io.MultiWriter(to, sum)
	if _, err := both.Write(header); err != nil {
		return err
	}
	if _, err := body.WriteTo(both); err != nil {
		return err
	}
	_, err := to.Write(byteOrder.AppendUint32(nil, sum.Sum32()))
	return err
}

// checkSummed verifies what writeSummed wrote at off. size is that of header and body.
func checkSummed(from io.ReaderAt, off, size int64, what string) error {
	sum, stored := crc32.New(castagnoli), make([]byte, 4)
	if err := readFull(from, stored, off+size); err != nil {
		return err
	}
	if _, err := io.Copy(sum, io.NewSectionReader(from, off, size)); err != nil {
		return err
	}
	if want := byteOrder.Uint32(stored); sum.Sum32() != want {
		return badSnapshot("the sum of %s is %#x, expected %#x", what, sum.Sum32(), want)
	}
	return nil
}

func badSnapshot(format string, args ...any) error {
	return fmt.Errorf("%w: raft snapshot: %s", backend.ErrChecksum, fmt.Sprintf(format, args...))
}

// snapshotSizes checks a header and says how long configuration and state are.
func snapshotSizes(header []byte) (conf, data int64, err error) {
	conf, data = int64(byteOrder.Uint32(header[40:])), int64(byteOrder.Uint32(header[44:]))
	switch {
	case string(header[:8]) != snapshotMagic:
		err = badSnapshot("magic %q, expected %q", header[:8], snapshotMagic)
	case byteOrder.Uint32(header[8:]) != snapshotVersion:
		err = badSnapshot("version %d, this server knows %d", byteOrder.Uint32(header[8:]), snapshotVersion)
	case conf > maxConfigBytes || data > state.MaxBytes:
		err = badSnapshot("configuration of %d bytes and state of %d, at most %d and %d", conf, data, maxConfigBytes, state.MaxBytes)
	}
	return conf, data, err
}

// readSnapshot checks the sum of a whole file, and returns a reader of the state in it.
func readSnapshot(from io.ReaderAt) (backend.CopysetID, *raft.SnapshotMeta, *io.SectionReader, error) {
	header := make([]byte, snapshotHeaderSize)
	if err := readFull(from, header, 0); err != nil {
		return 0, nil, nil, err
	}
	confSize, size, err := snapshotSizes(header)
	if err != nil {
		return 0, nil, nil, err
	}
	end := snapshotHeaderSize + confSize + size
	if err := checkSummed(from, 0, end, "the state"); err != nil {
		return 0, nil, nil, err
	}
	raw := make([]byte, confSize)
	if err := readFull(from, raw, snapshotHeaderSize); err != nil {
		return 0, nil, nil, err
	}
	conf, err := decodeConfiguration(raw)
	if err != nil {
		return 0, nil, nil, err
	}
	return backend.CopysetID(byteOrder.Uint32(header[12:])), &raft.SnapshotMeta{
		Version: raft.SnapshotVersionMax,
		Index:   byteOrder.Uint64(header[16:]), Term: byteOrder.Uint64(header[24:]), ConfigurationIndex: byteOrder.Uint64(header[32:]),
		Configuration: conf, Size: size,
	}, io.NewSectionReader(from, end-size, size), nil
}

// newestSnapshot returns the last entry of the newest intact raft snapshot of a replica that is not open.
func newestSnapshot(fsys disk.FS, dir string) (newest Entry) {
	names, err := fsys.ReadDir(dir)
	if err != nil {
		return Entry{}
	}
	for _, name := range names {
		if !strings.HasPrefix(name, snapshotPrefix) {
			continue
		}
		if e := snapshotEntry(fsys, dir+"/"+name); e.Index > newest.Index {
			newest = e
		}
	}
	return newest
}

// snapshotEntry returns the last entry of a raft snapshot, 0 if the file does not match its checksum.
func snapshotEntry(fsys disk.FS, path string) Entry {
	f, err := fsys.Open(path)
	if err != nil {
		return Entry{}
	}
	defer f.Close()
	_, meta, _, err := readSnapshot(f)
	if err != nil {
		return Entry{}
	}
	return Entry{meta.Index, meta.Term}
}

func readFull(from io.ReaderAt, p []byte, off int64) error {
	n, err := from.ReadAt(p, off)
	switch {
	case n == len(p):
		return nil
	case err == io.EOF:
		return badSnapshot("the file ends at %d, expected %d bytes there", off+int64(n), len(p))
	}
	return err
}

// decodeConfiguration is raft.DecodeConfiguration with an error instead of a panic.
func decodeConfiguration(raw []byte) (conf raft.Configuration, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: raft snapshot: configuration: %v", backend.ErrChecksum, p)
		}
	}()
	return raft.DecodeConfiguration(raw), nil
}

var byteOrder = binary.LittleEndian

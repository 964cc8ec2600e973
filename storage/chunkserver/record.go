package chunkserver

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/strictjson"
	"github.com/opencurve/curve-nbd/storage/disk"
)

// A record is JSON with a checksum, in a file of its own, and is replaced as a whole. A new
// version is a new file, NAME.NUMBER, which is durable before the older ones are removed. Readers
// take the newest intact one. So after a crash there is the last version, or the one that was
// being written.
const (
	// maxRecord bounds a record's file, in bytes.
	maxRecord = 1 << 20
	// sumPrefix begins the file's last line.
	sumPrefix = "crc32c "
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func encodeRecord(v any) ([]byte, error) {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil {
		return nil, err
	}
	b = append(b, '\n')
	b = fmt.Appendf(b, "%s%08x\n", sumPrefix, crc32.Checksum(b, castagnoli))
	if len(b) > maxRecord {
		return nil, fmt.Errorf("%w: record of %d bytes, at most %d", backend.ErrInvalid, len(b), maxRecord)
	}
	return b, nil
}

// decodeRecord decodes what encodeRecord wrote. If the checksum is wrong, it returns
// backend.ErrChecksum.
func decodeRecord(b []byte, v any) error {
	if len(b) > maxRecord {
		return fmt.Errorf("%w: record of %d bytes, at most %d", backend.ErrInvalid, len(b), maxRecord)
	}
	end := bytes.LastIndex(b, []byte("\n"+sumPrefix)) + 1
	if end == 0 {
		return fmt.Errorf("%w: no checksum at its end", backend.ErrChecksum)
	}
	body := b[:end]
	if want := fmt.Sprintf("%s%08x\n", sumPrefix, crc32.Checksum(body, castagnoli)); want != string(b[end:]) {
		return fmt.Errorf("%w: found %q, expected %q", backend.ErrChecksum, b[end:min(len(b), end+64)], want)
	}
	if err := strictjson.Decode(body, v); err != nil {
		return fmt.Errorf("%w: %w", backend.ErrInvalid, err)
	}
	return nil
}

// recordVersions lists the numbers of a record's files in dir, newest first.
func recordVersions(names []string, name string) []uint64 {
	var numbers []uint64
	for _, n := range names {
		digits, ok := strings.CutPrefix(n, name+".")
		if !ok {
			continue
		}
		if number, err := strconv.ParseUint(digits, 10, 64); err == nil && strconv.FormatUint(number, 10) == digits {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	slices.Reverse(numbers)
	return numbers
}

func recordPath(dir, name string, number uint64) string {
	return dir + "/" + name + "." + strconv.FormatUint(number, 10)
}

// getRecord reads the record name in dir into v. found is false if there is none.
func getRecord(fsys disk.FS, dir, name string, v any) (found bool, err error) {
	names, err := fsys.ReadDir(dir)
	if err != nil {
		return false, disk.Error("list "+dir, err)
	}
	var last error
	for _, number := range recordVersions(names, name) {
		path := recordPath(dir, name, number)
		b, err := readSmall(fsys, path)
		if err != nil {
			return false, err
		}
		err = decodeRecord(b, v)
		if err == nil {
			return true, nil
		}
		last = fmt.Errorf("%s: %w", path, err)
	}
	return false, last
}

func readSmall(fsys disk.FS, path string) ([]byte, error) {
	f, err := disk.OpenStored(fsys, path)
	if err != nil {
		return nil, disk.Error("open "+path, err)
	}
	defer f.Close()
	b, err := io.ReadAll(io.NewSectionReader(f, 0, maxRecord+1))
	if len(b) > maxRecord {
		return nil, fmt.Errorf("%w: %s is larger than %d bytes", backend.ErrInvalid, path, maxRecord)
	}
	return b, disk.Error("read "+path, err)
}

// putRecord replaces the record name in dir, durably.
func putRecord(fsys disk.FS, dir, name string, v any) error {
	return putRecordAt(fsys, dir, name, func(string) (any, error) { return v, nil })
}

// putRecordAt is putRecord for a value that depends on the file that it is written to.
func putRecordAt(fsys disk.FS, dir, name string, value func(path string) (any, error)) error {
	names, err := fsys.ReadDir(dir)
	if err != nil {
		return disk.Error("list "+dir, err)
	}
	old := recordVersions(names, name)
	number := uint64(1)
	if len(old) > 0 {
		number = old[0] + 1
	}
	path := recordPath(dir, name, number)
	f, err := fsys.Create(path)
	if err != nil {
		return disk.Error("make "+path, err)
	}
	v, err := value(path)
	var b []byte
	if err == nil {
		b, err = encodeRecord(v)
	}
	if err == nil {
		_, err = f.WriteAt(b, 0)
	}
	if err == nil {
		err = f.SyncData()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		_ = fsys.Remove(path) // readers ignore an incomplete file anyway
		if errors.Is(err, backend.ErrInvalid) {
			return err
		}
		return disk.Error("write "+path, err)
	}
	if err := fsys.SyncDir(dir); err != nil {
		return disk.Error("sync "+dir, err)
	}
	return removeAll(fsys, dir, name, old)
}

// dropRecord removes the record, durably.
func dropRecord(fsys disk.FS, dir, name string) error {
	names, err := fsys.ReadDir(dir)
	if err != nil {
		return disk.Error("list "+dir, err)
	}
	versions := recordVersions(names, name)
	// Remove the oldest first: after a crash, an older version must not count again.
	slices.Reverse(versions)
	if err := removeAll(fsys, dir, name, versions); err != nil {
		return err
	}
	return disk.Error("sync "+dir, fsys.SyncDir(dir))
}

func removeAll(fsys disk.FS, dir, name string, numbers []uint64) error {
	for _, number := range numbers {
		path := recordPath(dir, name, number)
		if err := fsys.Remove(path); err != nil && !disk.NotExist(err) {
			return disk.Error("remove "+path, err)
		}
	}
	return nil
}

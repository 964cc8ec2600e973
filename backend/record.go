package backend

import (
	"context"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Record is a small document of a front end, which all gateways of the cluster share. Meta does not
// interpret it.
type Record struct {
	// Key has 1 to MaxRecordKey bytes of printable UTF-8 without spaces. By convention it is a path
	// that begins with the front end: iscsi/target/NAME.
	Key string
	// Data has at most MaxRecordData bytes.
	Data []byte
	// Version grows with every change, also when the record is deleted and created again. It is
	// never 0.
	Version uint64
}

// RecordFeed is a RecordStore that can list the changed records without reading the others.
type RecordFeed interface {
	// RecordsSince returns the changes below a prefix after a cursor. For the zero cursor, and for one that the
	// store does not remember, it returns all records.
	RecordsSince(ctx context.Context, prefix string, cursor RecordCursor) (RecordDelta, error)
}

// RecordCursor is a point in the history of all records.
type RecordCursor struct {
	// Journal identifies the process that remembers the history; 0 for none.
	Journal uint64
	// Mark is the mark of RecordStore.RecordChanges.
	Mark uint64
}

// RecordDelta leads from one RecordCursor to the next.
type RecordDelta struct {
	// Records were put or, with version 0, deleted. Of two with the same key, the later one counts.
	Records []Record
	// Whole says that Records is a complete listing: all other records below the prefix were deleted.
	Whole bool
	Next  RecordCursor
}

// TaskRecords is the key prefix of the records of tasks. A restore of the metadata drops them: the work may have been
// done since, and a repeated rollback would overwrite newer data.
const TaskRecords = "task/"

// EventRecords is the key prefix of the audit log. The log bounds itself, and is stored even if the records are full, so
// that nobody can silence it by filling them.
const EventRecords = "events/"

// Bounds of records. MaxRecords and MaxRecordBytes are for all records of a cluster, so that a list
// of them fits into memory.
const (
	MaxRecordKey  = 255
	MaxRecordData = 256 << 10
	MaxRecords    = 1 << 20
	// MaxRecordBytes includes keys.
	MaxRecordBytes = 1 << 30
)

// CheckRecordKey returns what is wrong with the key of a record, as ErrInvalid, or nil.
func CheckRecordKey(key string) error {
	if key == "" {
		return fmt.Errorf("%w: record key is empty", ErrInvalid)
	}
	return CheckRecordPrefix(key)
}

// CheckRecordPrefix is CheckRecordKey for the beginning of a key, which may be empty.
func CheckRecordPrefix(prefix string) error {
	switch {
	case len(prefix) > MaxRecordKey:
		return fmt.Errorf("%w: record key of %d bytes: use at most %d", ErrInvalid, len(prefix), MaxRecordKey)
	case !utf8.ValidString(prefix) || strings.ContainsFunc(prefix, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) }):
		return fmt.Errorf("%w: record key %q: use printable UTF-8 without spaces", ErrInvalid, prefix)
	}
	return nil
}

// MaxClusterID is the longest id of a cluster, in bytes.
const MaxClusterID = 64

// ValidClusterID says whether id has 1 to MaxClusterID printable ASCII characters, and no spaces.
func ValidClusterID(id string) bool {
	return id != "" && len(id) <= MaxClusterID && !strings.ContainsFunc(id, func(r rune) bool { return r <= ' ' || r > '~' })
}

package attach

import (
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/process"
)

// Writer is a client that cannot show a stamp when it connects, so the gateways must remember it in a list: an NBD
// client, or a host of a unit. The zero value stands for any other client.
type Writer struct {
	// Name is the same on all the client's connections and at all gateways. A host's name is its IQN or NQN.
	Name string `json:"name"`
	// Process is set if the client is known to be a process on the gateway's machine.
	Process process.ID `json:"process,omitzero"`
	// Host says that the client is an iSCSI or NVMe host of a unit.
	Host bool `json:"host,omitzero"`
}

// Applicant is a Writer that asks for a volume.
type Applicant struct {
	Writer
	// Unit names the target and the number under which a host sees the volume. It never equals the name of a volume.
	Unit string
	// Multipath says that other gateways serve that unit too.
	Multipath bool
}

// Listed is the entry of a writer that has not disconnected or logged out in an orderly way.
type Listed struct {
	Writer
	Volume backend.VolumeID `json:"volume"`
	// Gateway is the gateway through which the writer last wrote. It is "" for a host, which may use several at once.
	Gateway  string `json:"gateway,omitzero"`
	Outdated bool   `json:"outdated,omitzero"`
	// Stamp is set only if a gateway that cannot see this list may write to the volume, as on CurveBS. The
	// WriterHistory then checks the stamp as well.
	Stamp Stamp `json:"stamp,omitzero"`
}

// Writers is the list of writers of one volume, volume name or unit, oldest first. No method changes its receiver.
type Writers []Listed

// Find returns the entry of a writer.
func (l Writers) Find(w Writer) (entry Listed, found bool) {
	i := slices.IndexFunc(l, func(e Listed) bool { return e.Writer == w })
	if i < 0 {
		return Listed{}, false
	}
	return l[i], true
}

// Refuses reports whether the writer must not use the volume with this id: it is marked as outdated, or it wrote to
// another volume that had the same name or unit number.
func (e Listed) Refuses(id backend.VolumeID) bool { return e.Outdated || e.Volume != id }

// With adds a writer, or updates its entry. An entry that refuses the writer is left as it is.
func (l Writers) With(entry Listed) Writers {
	old, found := l.Find(entry.Writer)
	if found && (old == entry || old.Refuses(entry.Volume)) {
		return l
	}
	return append(l.Without(func(e Listed) bool { return e.Writer == entry.Writer }), entry)
}

// Without drops some writers.
func (l Writers) Without(which func(Listed) bool) Writers {
	return slices.DeleteFunc(slices.Clone(l), which)
}

// Outdate marks some writers of a volume as outdated.
func (l Writers) Outdate(id backend.VolumeID, which func(Listed) bool) Writers {
	next := slices.Clone(l)
	for i, e := range next {
		next[i].Outdated = e.Outdated || e.Volume == id && which(e)
	}
	return next
}

// Restamp raises the stamps of a volume's writers to s. It skips writers that have no stamp or are refused.
func (l Writers) Restamp(id backend.VolumeID, s Stamp) Writers {
	next := slices.Clone(l)
	for i, e := range next {
		if e.Stamp != 0 && !e.Refuses(id) {
			next[i].Stamp = max(e.Stamp, s)
		}
	}
	return next
}

const (
	writersVersion = 1
	// maxWritersBytes has room for about a thousand writers.
	maxWritersBytes = 128 << 10
)

type storedWriters struct {
	Version int     `json:"v"`
	Writers Writers `json:"writers"`
}

// decodeWriters returns no writers for a record that it cannot read.
func decodeWriters(data []byte) Writers {
	var s storedWriters
	if len(data) > maxWritersBytes || json.Unmarshal(data, &s) != nil || s.Version != writersVersion {
		return nil
	}
	return s.Writers
}

// encode returns nil for an empty list. It leaves the oldest writers out if there are too many.
func (l Writers) encode() []byte {
	for ; len(l) > 0; l = l[1:] {
		data, _ := json.Marshal(storedWriters{writersVersion, l}) // it has only plain fields
		if len(data) <= maxWritersBytes {
			return data
		}
	}
	return nil
}

// Refusal is the error for a listed writer that reconnects and is outdated. It wraps ErrOutdated.
type Refusal struct {
	Writer
	Volume string
	// Replaced says that the name which the writer asks for now leads to another volume than the one it wrote to.
	Replaced bool
}

// Cause says what has happened.
func (r *Refusal) Cause() string {
	what := "another writer or a rollback has changed the volume"
	if r.Replaced {
		what = "another volume has taken the place of its own"
	}
	return fmt.Sprintf("client %s is refused for volume %s: it has written and not disconnected or logged out, and then %s", r.Name, r.Volume, what)
}

// Cure says what lets the writer in again.
func (r *Refusal) Cure() string {
	if r.Process.PID != 0 {
		return "stop that process, and start it anew"
	}
	return fmt.Sprintf("stop the guest or unmount the file system that has used the volume there, and then run `curve-nbd volume admit %s --client %s`", shellWord(r.Volume), shellWord(r.Name))
}

var plainWord = regexp.MustCompile(`^[\w@:./-]+$`)

// shellWord quotes a name that a client may have chosen, for a command that an operator will paste.
func shellWord(name string) string {
	if plainWord.MatchString(name) {
		return name
	}
	return "'" + strings.ReplaceAll(name, "'", `'\''`) + "'"
}

func (r *Refusal) Error() string { return r.Cause() + ": " + r.Cure() }

func (r *Refusal) Unwrap() error { return ErrOutdated }

package mirror

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// frame is the header of one frame on a link: a kind (1 byte), an offset (8) and a length (4), in big-endian order. Only
// kindData and kindZeros use the offset. A payload of that length follows, except for kindZeros. The payload of
// kindMessage is JSON.
type frame struct {
	kind        frameKind
	off, length int64
}

type frameKind byte

const (
	kindPing frameKind = iota
	kindMessage
	kindData
	kindZeros
)

const (
	headerBytes = 13
	// protocol is the version of the frames and the messages.
	protocol = 1
	// maxData bounds the payload of a data frame.
	maxData = 1 << 20
	// maxMessage bounds a message. It is large enough to list all snapshots of a mirror.
	maxMessage = 2 << 20
)

var errMalformed = fmt.Errorf("%w: the stream of the mirror is malformed", backend.ErrInvalid)

func (f frame) encode() (b [headerBytes]byte) {
	b[0] = byte(f.kind)
	binary.BigEndian.PutUint64(b[1:], uint64(f.off))
	binary.BigEndian.PutUint32(b[9:], uint32(f.length))
	return b
}

func decodeFrame(b [headerBytes]byte) (frame, error) {
	f := frame{frameKind(b[0]), int64(binary.BigEndian.Uint64(b[1:])), int64(binary.BigEndian.Uint32(b[9:]))}
	limits := [...]int64{kindPing: 0, kindMessage: maxMessage, kindData: maxData, kindZeros: math.MaxUint32}
	if int(f.kind) >= len(limits) || f.length > limits[f.kind] || f.off < 0 || f.off > backend.MaxVolumeSize {
		return f, fmt.Errorf("%w: a frame of kind %d has %d bytes at %d", errMalformed, f.kind, f.length, f.off)
	}
	return f, nil
}

// step says what a request asks for. A connection begins with one of the steps from stepCheck to stepJoin.
type step string

const (
	// stepCheck asks whether the sender would be admitted. It creates nothing.
	stepCheck step = "check"
	// stepCreate only creates the secondary's record and volumes.
	stepCreate step = "create"
	// stepOffer begins a round.
	stepOffer step = "offer"
	// stepRelease says that the sender has become a secondary, and has written nothing after the round that it names.
	stepRelease step = "release"
	// stepDiscard frees the space of an unfinished round that the primary has dropped.
	stepDiscard step = "discard"
	// stepJoin adds a data connection to a round.
	stepJoin step = "join"
	// stepBegin begins the transfer of one snapshot.
	stepBegin step = "begin"
	// stepDrain is answered when all data that came on its connection is written.
	stepDrain step = "drain"
	// stepCheckpoint makes the data so far durable, so that the transfer can resume there.
	stepCheckpoint step = "checkpoint"
	// stepSeal ends the transfer of a snapshot, which the secondary then creates.
	stepSeal step = "seal"
	// stepPublish ends the round, and makes the secondary show it.
	stepPublish step = "publish"
)

// request is a message from the site that has dialled, normally the primary. Each request gets one answer.
type request struct {
	Step  step  `json:"step"`
	Hello hello `json:"hello,omitzero"`
	// Member, Size and Partial describe the snapshot of stepBegin. In stepCheckpoint, Partial.Next is the offset
	// reached.
	Member  int             `json:"member,omitempty"`
	Size    int64           `json:"size,omitempty"`
	Partial pairing.Partial `json:"partial,omitzero"`
	// Room, unless it is 0, is the space that the rest of the round needs.
	Room int64 `json:"room,omitempty"`
	// Age, in stepPublish, is the time since the round's AsOf. It is a duration, so the sites' clocks need not agree.
	Age time.Duration `json:"age,omitempty"`
}

// hello is in the first request of a connection.
type hello struct {
	Protocol int           `json:"protocol"`
	Store    string        `json:"store"`
	Mirror   string        `json:"mirror"`
	Every    time.Duration `json:"every"`
	Round    pairing.Round `json:"round,omitzero"`
	// Snapshots lists the snapshots of each member, oldest first.
	Snapshots [][]pairing.Snapshot `json:"snapshots,omitempty"`
	// Volumes describes the volumes to create if the mirror does not exist there yet. They need Room bytes in Pool.
	Volumes []volumeSpec `json:"volumes,omitempty"`
	Room    int64        `json:"room,omitempty"`
	Pool    string       `json:"pool,omitempty"`
	// Worker, in stepJoin, is the token of the secondary's worker that receives the round.
	Worker string `json:"worker,omitempty"`
	// Role is the sender's role in a regular check. It is empty in the probe of an address that is not stored yet.
	Role pairing.State `json:"role,omitempty"`
	// Expires is when the sender's certificate expires, in Unix seconds.
	Expires int64 `json:"expires,omitempty"`
	// Error says why the round is discarded.
	Error string `json:"error,omitempty"`
}

type volumeSpec struct {
	Name     string           `json:"name"`
	Size     int64            `json:"size"`
	Geometry backend.Geometry `json:"geometry"`
	Encrypt  bool             `json:"encrypt,omitempty"`
}

// answer is a message from the site that was dialled. An answer with an error may come at any time, and is the last one.
type answer struct {
	Status  pb.Status `json:"status,omitempty"`
	Error   string    `json:"error,omitempty"`
	Refused bool      `json:"refused,omitempty"`
	// Worker and Snapshots answer stepOffer, with the token of the secondary's worker and the secondary's snapshots.
	Worker    string               `json:"worker,omitempty"`
	Snapshots [][]pairing.Snapshot `json:"snapshots,omitempty"`
	// Next answers stepBegin, with the offset at which the transfer resumes.
	Next int64 `json:"next,omitempty"`
	// Empty says that the secondary has no complete round, for example because it replaces a secondary that was lost.
	Empty bool `json:"empty,omitempty"`
	// Encrypted answers stepCheck and stepOffer. It says which members are encrypted there, or would be. A site of 0.5.0
	// leaves it out.
	Encrypted []bool `json:"encrypted,omitempty"`
	// CannotSend, in the last answer of a connection, says why the answering site cannot send to the other one.
	CannotSend string `json:"cannot_send,omitempty"`
}

// refusal is an error that lasts until an operator runs a command.
type refusal struct{ error }

func (r refusal) Unwrap() error { return r.error }

func refuse(class error, format string, args ...any) error {
	return refusal{fmt.Errorf("%w: %s", class, fmt.Sprintf(format, args...))}
}

func isRefusal(err error) bool { return errors.As(err, new(refusal)) }

// textOf returns the text of an error, cut to length and safe to store in a record and to print on a terminal.
func textOf(err error) string { return plain.Name(fmt.Sprintf("%.1000v", err)) }

func (a answer) cannotSend() string { return textOf(errors.New(a.CannotSend)) }

// remoteErrorPrefix is the prefix of an error that the other site has sent.
const remoteErrorPrefix = "the other site answers: "

func (a answer) err() error {
	err := a.Status.Err(remoteErrorPrefix + textOf(errors.New(a.Error)))
	if err != nil && a.Refused {
		return refusal{err}
	}
	return err
}

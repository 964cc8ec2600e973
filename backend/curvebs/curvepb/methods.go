// Package curvepb has the messages, methods and status codes of CurveBS. docs/design/curvebs.md says how
// its servers behave.
package curvepb

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend/curvebs/brpc"
)

const (
	namespace = "curve.mds.CurveFSService"
	topology  = "curve.mds.topology.TopologyService"
	chunks    = "curve.chunkserver.ChunkService"
)

// Methods of an MDS.
var (
	GetFileInfo    = brpc.Method{Service: namespace, Name: "GetFileInfo"}
	ListDir        = brpc.Method{Service: namespace, Name: "ListDir"}
	CreateFile     = brpc.Method{Service: namespace, Name: "CreateFile"}
	ExtendFile     = brpc.Method{Service: namespace, Name: "ExtendFile"}
	DeleteFile     = brpc.Method{Service: namespace, Name: "DeleteFile"}
	RecoverFile    = brpc.Method{Service: namespace, Name: "RecoverFile"}
	RenameFile     = brpc.Method{Service: namespace, Name: "RenameFile"}
	SetLimit       = brpc.Method{Service: namespace, Name: "UpdateFileThrottleParams"}
	OpenFile       = brpc.Method{Service: namespace, Name: "OpenFile"}
	RefreshSession = brpc.Method{Service: namespace, Name: "RefreshSession"}
	CloseFile      = brpc.Method{Service: namespace, Name: "CloseFile"}
	FindClients    = brpc.Method{Service: namespace, Name: "FindFileMountPoint"}
	GetAllocated   = brpc.Method{Service: namespace, Name: "GetAllocatedSize"}
	GetSegment     = brpc.Method{Service: namespace, Name: "GetOrAllocateSegment"}
	IncreaseEpoch  = brpc.Method{Service: namespace, Name: "IncreaseFileEpoch"}
	CreateSnapshot = brpc.Method{Service: namespace, Name: "CreateSnapShot"}
	ListSnapshots  = brpc.Method{Service: namespace, Name: "ListSnapShot"}
	DeleteSnapshot = brpc.Method{Service: namespace, Name: "DeleteSnapShot"}
	GetCluster     = brpc.Method{Service: topology, Name: "GetClusterInfo"}
	ListPoolsets   = brpc.Method{Service: topology, Name: "ListPoolset"}
	GetChunkserver = brpc.Method{Service: topology, Name: "GetChunkServer"}
	GetCopysets    = brpc.Method{Service: topology, Name: "GetChunkServerListInCopySets"}
)

// Methods of an MDS that only Curve's own tools call.
var (
	FreeSegment   = brpc.Method{Service: namespace, Name: "DeAllocateSegment"}
	CreateClone   = brpc.Method{Service: namespace, Name: "CreateCloneFile"}
	QueryFlatten  = brpc.Method{Service: namespace, Name: "QueryFlattenStatus"}
	SetCloneState = brpc.Method{Service: namespace, Name: "SetCloneFileStatus"}
)

// Methods of a chunkserver.
var (
	GetLeader    = brpc.Method{Service: "curve.chunkserver.CliService2", Name: "GetLeader"}
	ReadChunk    = brpc.Method{Service: chunks, Name: "ReadChunk"}
	WriteChunk   = brpc.Method{Service: chunks, Name: "WriteChunk"}
	ReadSnapshot = brpc.Method{Service: chunks, Name: "ReadChunkSnapshot"}
	GetChunkInfo = brpc.Method{Service: chunks, Name: "GetChunkInfo"}
	UpdateEpoch  = brpc.Method{Service: chunks, Name: "UpdateEpoch"}
)

// Statuses of an MDS.
const (
	OK               = 0
	Exists           = 101
	NotFound         = 102
	NotDirectory     = 103
	BadArgument      = 104
	Shrinks          = 105
	BadExtent        = 106
	NotAllocated     = 107
	CannotPlace      = 108
	NoDirectory      = 109
	NotSupported     = 110
	Denied           = 111
	NotEmpty         = 112
	HasSnapshot      = 120
	NoSnapshots      = 121
	BeingDeleted     = 122
	NoSuchSnapshot   = 123
	InUse            = 126
	OtherID          = 130
	BeingPurged      = 131
	BadLength        = 132
	HasClones        = 133
	OldClient        = 134
	TooEarly         = 135
	NoSnapshotServer = 136
	LazyInBin        = 138
	OldEpoch         = 140
	NoPoolset        = 141
	StorageError     = 501
	InternalError    = 502
)

// Statuses of a chunkserver.
const (
	Redirected = 1
	Invalid    = 4
	NoSpace    = 5
	NoCopyset  = 6
	NoChunk    = 7
	Failed     = 8
	Overloaded = 9
	OldSN      = 10
	WrongEpoch = 12
)

// Codes with which GetLeader fails.
const (
	LeaderNoCopyset = 2
	LeaderUnknown   = 11
)

// Values of ChunkRequest.Op.
const (
	OpRead         = 1
	OpWrite        = 2
	OpReadSnapshot = 3
)

// Values of File.Type.
const (
	TypeDirectory = 0
	TypeVolume    = 1
	// TypeLocalClone is a clone of release 1.5, which shares chunks with its source.
	TypeLocalClone = 5
)

// Values of File.State.
const (
	StatePurging   = 1
	StateCloning   = 2
	StateLazyClone = 3
	StateFlattened = 4
	StateHasClones = 5
)

// Values of Limit.Kind.
const (
	LimitIOPS  = 1
	LimitBytes = 4
)

const (
	// Root is the user who may do everything, and the only one with a password.
	Root = "root"
	// RecycleBin is the directory of removed volumes.
	RecycleBin = "/RecycleBin"
)

// Signature signs a request that root makes at a date.
func Signature(password string, date uint64) string {
	mac := hmac.New(sha256.New, []byte(password))
	fmt.Fprintf(mac, "%d:%s", date, Root)
	return base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// Sign fills in the owner, date and signature of a request that has these fields.
func Sign(request proto.Message, user, password string, at time.Time) {
	message := request.ProtoReflect()
	fields := message.Descriptor().Fields()
	if fields.ByName("owner") == nil {
		return
	}
	date := uint64(at.UnixMicro())
	message.Set(fields.ByName("owner"), protoreflect.ValueOfString(user))
	message.Set(fields.ByName("date"), protoreflect.ValueOfUint64(date))
	if user == Root {
		message.Set(fields.ByName("signature"), protoreflect.ValueOfString(Signature(password, date)))
	}
}

// PayloadSize lets brpc.AppendRequest check the payload. A chunkserver logs a write before it looks at the payload. If
// the size differs, every replica of the copyset then aborts when it applies the write.
func (r *ChunkRequest) PayloadSize() int {
	if r.GetOp() != OpWrite {
		return 0
	}
	return int(r.GetSize())
}

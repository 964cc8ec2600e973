package curvetest

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend/curvebs/curvepb"
)

const (
	// clockTolerance is how far the date of a request may be off.
	clockTolerance = 15 * time.Second
	// clientExpiry is how long a silent client stays in the list. For as long after its start, an MDS makes no
	// snapshot, and here also removes and renames nothing; a real one refuses these two for 5 s only.
	clientExpiry = 50 * time.Second
	// purgeTime is how long the MDS deletes the chunks of a volume. It then deletes the name at which the purge began.
	purgeTime = time.Second
)

// namespace is what the MDS know.
type namespace struct {
	id                string
	cluster           *Cluster
	leader            int
	clockAhead        time.Duration
	started           time.Time
	poolDenied        bool
	poolsets          []string
	files             map[string]*file // by path
	lastID, lastChunk uint64
	// unlisted is the ID of a chunkserver that the lists of members lack, or 0.
	unlisted uint32
	// clients has the clients of each path. It has an entry once any was listed.
	clients map[string]map[client]listing
}

type file struct {
	*curvepb.File
	segments map[uint64][]*curvepb.Chunk // by offset
	snapshot *curvepb.File               // nil for none
}

// signed is a request with an owner.
type signed interface {
	GetPath() string
	GetOwner() string
	GetSignature() string
	GetDate() uint64
}

func (n *namespace) init(c *Cluster) {
	n.cluster, n.files, n.clients = c, make(map[string]*file), make(map[string]map[client]listing)
	n.id, n.poolsets = rand.Text(), []string{"default"}
	n.add("/", curvepb.Root, curvepb.TypeDirectory)
	n.add(curvepb.RecycleBin, curvepb.Root, curvepb.TypeDirectory)
}

func (n *namespace) restart() {
	n.started = time.Now()
	clear(n.clients)
}

func (n *namespace) handlers() handlers {
	h := handlers{
		curvepb.GetFileInfo:    answering(n.getFileInfo),
		curvepb.ListDir:        answering(n.listDir),
		curvepb.CreateFile:     answering(onlyStatus(n.create)),
		curvepb.ExtendFile:     answering(onlyStatus(n.extend)),
		curvepb.DeleteFile:     answering(onlyStatus(n.delete)),
		curvepb.RecoverFile:    answering(onlyStatus(n.recover)),
		curvepb.RenameFile:     answering(onlyStatus(n.rename)),
		curvepb.SetLimit:       answering(onlyStatus(n.setLimit)),
		curvepb.OpenFile:       answering(n.open),
		curvepb.RefreshSession: answering(n.refresh),
		curvepb.CloseFile:      answering(onlyStatus(n.close)),
		curvepb.FindClients:    answering(n.findClients),
		curvepb.GetAllocated:   answering(n.getAllocated),
		curvepb.GetSegment:     answering(n.getSegment),
		curvepb.FreeSegment:    answering(onlyStatus(n.freeSegment)),
		curvepb.CreateSnapshot: answering(n.createSnapshot),
		curvepb.ListSnapshots:  answering(n.listSnapshots),
		curvepb.DeleteSnapshot: answering(onlyStatus(n.deleteSnapshot)),
		curvepb.CreateClone:    answering(onlyStatus(n.createClone)),
		curvepb.SetCloneState:  answering(onlyStatus(n.setCloneState)),
		curvepb.GetChunkserver: answering(n.getChunkserver),
		curvepb.GetCopysets:    answering(n.getCopysets),
		curvepb.GetCluster: answering(func(*curvepb.ClusterRequest) proto.Message {
			return &curvepb.ClusterResponse{Status: new(int32(0)), Id: &n.id}
		}),
		curvepb.IncreaseEpoch: answering(n.increaseEpoch),
		curvepb.QueryFlatten:  answering(n.getFileInfo),
		curvepb.ListPoolsets:  answering(n.listPoolsets),
	}
	for call, method := range curvepb.OptionalMethods {
		if !n.cluster.release.Has(call) {
			delete(h, method)
		}
	}
	if !n.cluster.release.Has(curvepb.VolumeLimits) { // release 1.3 has brought both
		delete(h, curvepb.FreeSegment)
	}
	return h
}

func onlyStatus[P any](serve func(P) int32) func(P) proto.Message {
	return func(request P) proto.Message { return status(serve(request)) }
}

func (n *namespace) add(at, owner string, kind int32) *file {
	n.lastID++
	f := &file{File: &curvepb.File{Id: new(n.lastID), Name: new(path.Base(at)), Type: &kind, Owner: &owner, Created: new(uint64(time.Now().UnixMicro()))}}
	if kind == curvepb.TypeVolume {
		f.ChunkSize, f.SegmentSize, f.BlockSize, f.Sn = new(uint32(chunkSize)), new(uint32(segmentSize)), new(uint32(blockSize)), new(uint64(1))
		f.Limits = &curvepb.Limits{Limits: []*curvepb.Limit{
			{Kind: new(int32(curvepb.LimitIOPS)), PerSecond: new(uint64(2000))},
			{Kind: new(int32(curvepb.LimitBytes)), PerSecond: new(uint64(120 << 20))},
		}}
		if !n.cluster.release.Has(curvepb.VolumeLimits) {
			f.Limits = nil
		}
		if !n.cluster.release.Has(curvepb.Poolsets) { // the same releases state the block size
			f.BlockSize = nil
		}
		if n.cluster.release.Has(curvepb.LocalSnapshots) {
			f.Format = new(uint32(2))
		}
		f.segments = make(map[uint64][]*curvepb.Chunk)
	}
	n.files[at] = f
	return f
}

func (n *namespace) move(from, to string) {
	f := n.files[from]
	delete(n.files, from)
	f.Name, n.files[to] = new(path.Base(to)), f
}

// checkDirectories checks a request's date and signature, and that its owner has the directories of a path.
func (n *namespace) checkDirectories(r signed, at string) int32 {
	root := r.GetOwner() == curvepb.Root
	switch {
	case !strings.HasPrefix(at, "/") || path.Clean(at) != at:
		return curvepb.BadArgument
	case (time.Since(time.UnixMicro(int64(r.GetDate()))) + n.clockAhead).Abs() > clockTolerance,
		root && r.GetSignature() != curvepb.Signature(RootPassword, r.GetDate()), !root && at == "/":
		return curvepb.Denied
	}
	for i := 1; i < len(at); i++ {
		switch dir := n.files[at[:i]]; {
		case at[i] != '/':
		case dir == nil:
			return curvepb.NotFound
		case dir.GetType() != curvepb.TypeDirectory:
			return curvepb.NotDirectory
		case !root && dir.GetOwner() != r.GetOwner():
			return curvepb.Denied
		}
	}
	return curvepb.OK
}

// find returns the file of a request, or nil and why not.
func (n *namespace) find(r signed) (*file, int32) {
	f := n.files[r.GetPath()]
	switch code := n.checkDirectories(r, r.GetPath()); {
	case code != curvepb.OK:
		return nil, code
	case f == nil:
		return nil, curvepb.NotFound
	case r.GetOwner() != curvepb.Root && r.GetOwner() != f.GetOwner():
		return nil, curvepb.Denied
	}
	return f, curvepb.OK
}

func (f *file) described() *curvepb.File {
	if f == nil {
		return nil
	}
	return f.File
}

func (n *namespace) getFileInfo(r *curvepb.FileRequest) proto.Message {
	f, code := n.find(r)
	return &curvepb.FileResponse{Status: &code, File: f.described()}
}

func (n *namespace) children(dir string) (found []*curvepb.File) {
	for _, at := range slices.Sorted(maps.Keys(n.files)) {
		if at != "/" && path.Dir(at) == dir {
			found = append(found, n.files[at].File)
		}
	}
	return found
}

func (n *namespace) listDir(r *curvepb.FileRequest) proto.Message {
	f, code := n.find(r)
	if f == nil {
		return status(code)
	} else if f.GetType() != curvepb.TypeDirectory {
		return status(curvepb.NotDirectory)
	}
	return &curvepb.ListResponse{Status: &code, Files: n.children(r.GetPath())}
}

func (n *namespace) create(r *curvepb.CreateRequest) int32 {
	switch code, length := n.checkDirectories(r, r.GetPath()), r.GetLength(); {
	case code != curvepb.OK:
		return code
	case r.GetType() == curvepb.TypeVolume && (length < minLength || length%segmentSize != 0 || length > freeSpace):
		return curvepb.BadLength
	case r.GetStripeCount() > segmentSize/chunkSize && n.cluster.release.ClearsChunks: // the 1.2 line has no such limit
		return curvepb.BadArgument
	case n.files[r.GetPath()] != nil:
		return curvepb.Exists
	case r.GetType() == curvepb.TypeVolume && n.cluster.release.Has(curvepb.Poolsets) && !slices.Contains(n.poolsets, cmp.Or(r.GetPoolset(), "default")):
		return curvepb.NoPoolset
	}
	f := n.add(r.GetPath(), r.GetOwner(), r.GetType())
	f.Length, f.StripeUnit, f.StripeCount = r.Length, r.StripeUnit, r.StripeCount
	if n.cluster.opts.Release == "1.0" {
		f.StripeUnit, f.StripeCount = nil, nil
	}
	return curvepb.OK
}

func (n *namespace) listPoolsets(*curvepb.ClusterRequest) proto.Message {
	answer := &curvepb.PoolsetsResponse{Status: new(int32(curvepb.OK))}
	for _, name := range n.poolsets {
		answer.Poolsets = append(answer.Poolsets, &curvepb.Poolset{Name: &name})
	}
	return answer
}

func (n *namespace) extend(r *curvepb.ExtendRequest) int32 {
	f, code := n.find(r)
	switch {
	case f == nil:
	case r.GetLength() < f.GetLength():
		return curvepb.Shrinks
	case r.GetLength()%segmentSize != 0:
		return curvepb.BadExtent
	default:
		f.Length = r.Length
	}
	return code
}

// checkMovable returns why a volume cannot be removed or renamed, or OK.
func (n *namespace) checkMovable(at string) int32 {
	switch {
	case n.files[at].snapshot != nil:
		return curvepb.HasSnapshot
	case time.Since(n.started) < clientExpiry:
		return curvepb.NotSupported
	case len(n.listed(at)) > 0:
		return curvepb.InUse
	}
	return curvepb.OK
}

func (n *namespace) delete(r *curvepb.DeleteRequest) int32 {
	at := r.GetPath()
	f, code := n.find(r)
	switch {
	case f == nil:
		return code
	case r.GetId() != 0 && r.GetId() != f.GetId():
		return curvepb.OtherID
	case len(n.children(at)) > 0:
		return curvepb.NotEmpty
	case f.GetType() == curvepb.TypeDirectory:
		delete(n.files, at)
	case n.checkMovable(at) != curvepb.OK:
		return n.checkMovable(at)
	case !r.GetPurge():
		f.PathBeforeDeletion = &at
		inBin := fmt.Sprintf("%s/%s-%d", curvepb.RecycleBin, f.GetName(), f.GetId())
		if n.cluster.release.Has(curvepb.Recovery) {
			inBin += fmt.Sprint("-", time.Now().Unix())
		}
		n.move(at, inBin)
	case path.Dir(at) != curvepb.RecycleBin:
		return curvepb.NotSupported
	case len(f.segments) == 0:
		delete(n.files, at)
	default:
		f.State = new(int32(curvepb.StatePurging))
		n.cluster.after(purgeTime, func() { delete(n.files, at) })
	}
	return curvepb.OK
}

func (n *namespace) recover(r *curvepb.DeleteRequest) int32 {
	var found *curvepb.File
	for _, f := range n.children(curvepb.RecycleBin) {
		if f.GetId() == r.GetId() || r.GetId() == 0 && f.GetPathBeforeDeletion() == r.GetPath() && f.GetId() > found.GetId() {
			found = f
		}
	}
	switch code := n.checkDirectories(r, r.GetPath()); {
	case found == nil:
		return curvepb.NotFound
	case code != curvepb.OK:
		return code
	case r.GetOwner() != curvepb.Root && r.GetOwner() != found.GetOwner():
		return curvepb.Denied
	case n.files[r.GetPath()] != nil:
		return curvepb.Exists
	case found.GetState() == curvepb.StatePurging:
		return curvepb.BeingPurged
	case found.GetState() == curvepb.StateLazyClone:
		return curvepb.LazyInBin
	}
	found.PathBeforeDeletion = nil
	n.move(curvepb.RecycleBin+"/"+found.GetName(), r.GetPath())
	return curvepb.OK
}

func (n *namespace) rename(r *curvepb.RenameRequest) int32 {
	f, code := n.find(r)
	if f != nil {
		code = n.checkDirectories(r, r.GetNewPath())
	}
	replaced := n.files[r.GetNewPath()]
	switch {
	case code != curvepb.OK:
		return code
	case replaced == f:
		return curvepb.Exists
	case r.GetId() != 0 && r.GetId() != f.GetId():
		return curvepb.OtherID
	case n.checkMovable(r.GetPath()) != curvepb.OK:
		return n.checkMovable(r.GetPath())
	case replaced != nil && r.GetReplacedId() != 0 && r.GetReplacedId() != replaced.GetId():
		return curvepb.OtherID
	case replaced != nil:
		replaced.PathBeforeDeletion = r.NewPath
		n.move(r.GetNewPath(), fmt.Sprintf("%s/%s-%d", curvepb.RecycleBin, replaced.GetName(), replaced.GetId()))
	}
	n.move(r.GetPath(), r.GetNewPath())
	return curvepb.OK
}

func (n *namespace) setLimit(r *curvepb.LimitRequest) int32 {
	f, code := n.find(r)
	if f != nil {
		others := slices.DeleteFunc(f.Limits.Limits, func(l *curvepb.Limit) bool { return l.GetKind() == r.Limit.GetKind() })
		f.Limits.Limits = append(others, r.Limit)
	}
	return code
}

package events

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Call describes a gRPC method that changes something.
type Call struct {
	Action string
	// Subject is the field of the request that names what it changes.
	Subject protoreflect.Name
	// Changes, if set, reports whether a request changes something, as opposed to only asking.
	Changes func(req any) bool
}

// GatewayCalls are the changes on a control socket, by method.
var GatewayCalls = map[string]Call{
	"CreateVolume": {"volume create", "name", nil}, "ResizeVolume": {"volume resize", "name", nil},
	"SetQos": {"volume set", "name", nil}, "RenameVolume": {volumeRenamed, "name", nil},
	"RemoveVolume": {VolumeRemoved, "name", nil}, "RecoverVolume": {volumeRecovered, "id_or_name", nil},
	"CloneVolume": {"volume clone", "name", nil}, "CloneUnchanged": {"volume clone", "name", nil}, "StartFlatten": {"volume flatten", "name", nil},
	"AllowClient": {"volume allow", "volume", nil}, "DisallowClient": {"volume disallow", "volume", nil},
	"LendSnapshot":      {VolumeRead, "name", nil},
	"DisconnectClients": {"volume disconnect", "volume", nil}, "StartRollback": {RolledBack, "snapshot", nil},
	"CreateSnapshots": {"volume snapshot create", "names", nil}, "RemoveSnapshot": {SnapshotRemoved, "name", nil},
	"LockSnapshots": {"volume snapshot lock", "names", nil},
	"SetSchedule":   {"volume schedule set", "volume", nil}, "RemoveSchedule": {"volume schedule rm", "volume", nil},
	"MapVolume": {"map", "volume", nil}, "UnmapDevice": {"unmap", "target", nil},
	"AddVhostSocket": {"vhost add", "volume", nil}, "RemoveVhostSocket": {"vhost rm", "volume", nil},
	"CreateTarget": {"target create", "name", nil}, "RemoveTarget": {"target rm", "name", nil},
	"AddUnit": {"lun add", "volume", nil}, "RemoveUnit": {"lun rm", "target", nil},
	"AllowInitiator": {"acl add", "target", nil}, "DisallowInitiator": {"acl rm", "target", nil},
	"SetCredential": {"chap set", "target", nil}, "RemoveCredential": {"chap rm", "target", nil},
	"CreateBackup": {"backup create", "volume_or_snapshot", nil}, "RestoreBackup": {"backup restore", "volume", nil},
	"RemoveBackup": {"backup rm", "backup", nil}, "AbandonBackup": {"backup abandon", "volume", nil},
	"AddBackupTarget": {"backup target add", "name", nil}, "RemoveBackupTarget": {"backup target rm", "name", nil},
	"PruneBackups": {"backup prune", "", nil}, "CancelTask": {"task cancel", "id", nil},
	"StartImport": {"volume import", "name", nil}, "StartMove": {"volume move", "name", nil},
	"SetMirror": {"volume mirror set", "volumes", nil}, "RemoveMirror": {"volume mirror rm", "volume", nil},
	"PromoteMirror": {"volume mirror promote", "volume", nil}, "DemoteMirror": {"volume mirror demote", "volume", nil},
	"SyncMirror": {"volume mirror sync", "volume", nil},
	"ExportKeys": {"key export", "", nil}, "RequireEncryption": {"key require", "pool", nil},
	"SetTenant": {"tenant set", "name", nil}, "RemoveTenant": {"tenant rm", "name", nil},
	"AdmitClient":  {"volume admit", "volume", nil},
	"DrainGateway": {"gateway drain", "name", nil},
	"MuteProblem":  {"health mute", "subject", nil}, "UnmuteProblem": {"health unmute", "subject", nil},
}

// Commands change files or data without a call that a server could record, so they report themselves. The value is
// the flag that the event repeats, if any.
var Commands = map[string]string{
	"cert client": "days", "cert server": "role", "cert revoke": "", "cert renew": "forget",
	"token create": "role", "cluster token": "ttl", "volume import": "overwrite", "volume copy": "", "leader transfer": "copyset",
	"cluster remove-machine": "", "gateway forget": "", VolumeRead: "",
}

// Report adds the event of one of the Commands, for a caller on a listener of WithUsers.
func (w *Writer) Report(ctx context.Context, command, subject, detail string) error {
	if _, ok := Commands[command]; !ok {
		return fmt.Errorf("%w: %.50q is no command that reports itself", backend.ErrInvalid, command)
	}
	w.Add(ByGatewayCaller(ctx, Event{Source: Person, Action: command, Subject: subject, Detail: strings.TrimSuffix(detail, " true")}))
	return nil
}

// shownFields are the fields with text that an event may repeat. Any other may be a secret.
var shownFields = []protoreflect.Name{"name", "new_name", "source", "client", "device", "target", "alias", "unit", "initiator", "user", "backup", "url", "speed", "kind", "path", "group", "pool", "failure_domain", "backup_to"}

// Audit returns an interceptor that adds an event for each of the calls that succeeds.
func (w *Writer) Audit(calls map[string]Call, byCaller func(context.Context, Event) Event) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		reply, err := handler(ctx, req)
		if call, ok := calls[path.Base(info.FullMethod)]; ok && err == nil && (call.Changes == nil || call.Changes(req)) {
			m := req.(proto.Message).ProtoReflect()
			e := byCaller(ctx, Event{Source: Person, Action: call.Action, Detail: strings.Join(details(m, call.Subject), ", ")})
			if r, ok := req.(*pb.ExportKeysRequest); ok && r.GetRotate() {
				e.Action, e.Detail = "key rotate", ""
			} else if r, ok := req.(*pb.RequireEncryptionRequest); ok && !r.GetRequired() {
				e.Detail = "off"
			}
			subjects := []string{""}
			if f := m.Descriptor().Fields().ByName(call.Subject); f != nil {
				subjects = texts(m, f)
			}
			v, _ := reply.(*pb.Volume)
			e.VolumeID = backend.VolumeID(v.GetId())
			if call.Action == volumeRecovered { // The request may have only an ID.
				subjects = []string{string(v.GetName())}
			}
			for _, e.Subject = range subjects {
				w.Add(e)
			}
		}
		return reply, err
	}
}

func details(m protoreflect.Message, skip protoreflect.Name) (all []string) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		name := strings.NewReplacer("_bytes", "", "_ns", "", "_", " ").Replace(string(f.Name()))
		if m.Descriptor().Name() == "BackupPlace" {
			name = "place"
		}
		switch kind := f.Kind(); {
		case !m.Has(f) && f.Name() != "for_ns" || f.Name() == skip: // for_ns is shown even if 0, which ends a maintenance
		case kind == protoreflect.Int32Kind && !f.IsList() && m.Get(f).Int() < 0: // the server chooses
		case kind == protoreflect.MessageKind:
			if f.Cardinality() != protoreflect.Repeated {
				all = append(all, details(m.Get(f).Message(), "")...)
			}
		case kind == protoreflect.BoolKind:
			all = append(all, name)
		case kind != protoreflect.StringKind && kind != protoreflect.BytesKind || slices.Contains(shownFields, f.Name()):
			all = append(all, name+" "+strings.Join(texts(m, f), " "))
		}
	}
	return all
}

func texts(m protoreflect.Message, f protoreflect.FieldDescriptor) (all []string) {
	if !f.IsList() {
		return []string{text(string(f.Name()), m.Get(f))}
	}
	for i := range m.Get(f).List().Len() {
		all = append(all, text(string(f.Name()), m.Get(f).List().Get(i)))
	}
	return all
}

func text(field string, v protoreflect.Value) string {
	if raw, isBytes := v.Interface().([]byte); isBytes {
		return string(raw)
	}
	n, isNumber := v.Interface().(int64)
	switch {
	case isNumber && (strings.HasSuffix(field, "_bytes") || strings.HasSuffix(field, "_size")):
		return plain.Size(n)
	case isNumber && strings.HasSuffix(field, "_ns"):
		return time.Duration(n).String()
	case field == "url" && strings.ContainsAny(v.String(), "@?"):
		return "..."
	case field == "server":
		return "cs" + v.String()
	}
	return fmt.Sprint(v.Interface())
}

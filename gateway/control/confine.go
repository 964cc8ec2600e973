package control

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/gateway/backup"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// confine keeps a request within a tenant's directory.
func (r *Remote) confine(ctx context.Context, t backend.Tenant, allowed fields, req protoreflect.Message) error {
	for _, path := range slices.Sorted(maps.Keys(setFields(req, ""))) {
		if _, listed := allowed[path]; !listed {
			return fmt.Errorf("%w: a tenant may not set %s: leave it out, or ask an admin", backend.ErrDenied, path)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(allowed)) {
		m, f := fieldAt(req, path)
		var err error
		switch kind := allowed[path]; {
		case kind == required && !m.Get(f).Bool():
			err = fmt.Errorf("%w: a tenant may not see this: `tenant list` shows its own figures", backend.ErrDenied)
		case kind != required && kind != free:
			err = changeTexts(m, f, func(text string) (string, error) { return r.confineName(ctx, t, kind, text) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// fieldAt returns the field with a path, and its message. It creates the messages on the way.
func fieldAt(m protoreflect.Message, path string) (protoreflect.Message, protoreflect.FieldDescriptor) {
	first, rest, nested := strings.Cut(path, ".")
	f := m.Descriptor().Fields().ByName(protoreflect.Name(first))
	if nested {
		return fieldAt(m.Mutable(f).Message(), rest)
	}
	return m, f
}

// changeTexts replaces the value of a field with a string or bytes, or each string of a list.
func changeTexts(m protoreflect.Message, f protoreflect.FieldDescriptor, change func(string) (string, error)) error {
	switch {
	case f.IsList():
		list := m.Mutable(f).List()
		for i := range list.Len() {
			text, err := change(list.Get(i).String())
			if err != nil {
				return err
			}
			list.Set(i, protoreflect.ValueOfString(text))
		}
		return nil
	case f.Kind() == protoreflect.BytesKind:
		text, err := change(string(m.Get(f).Bytes()))
		m.Set(f, protoreflect.ValueOfBytes([]byte(text)))
		return err
	}
	text, err := change(m.Get(f).String())
	m.Set(f, protoreflect.ValueOfString(text))
	return err
}

// confineName returns what a tenant means by a name. Its errors are the same whether or not another tenant has the name.
func (r *Remote) confineName(ctx context.Context, t backend.Tenant, kind fieldKind, name string) (string, error) {
	switch {
	case name == "" && (kind == optionalName || kind == optionalTarget), kind == backupName && !strings.Contains(name, "/"):
		return name, nil
	case kind == targetName || kind == optionalTarget:
		return backup.TargetOf(t, name)
	case kind == clientName && backend.TenantOfCertificate(name) != t.Name:
		return "", fmt.Errorf("%w: no such client: those of the tenant have certificates named %s or %[2]s.SOMETHING", backend.ErrNotFound, t.Name)
	case kind == clientName:
		return name, nil
	case (kind == newName || kind == optionalName) && (strings.HasPrefix(path.Base(name), backend.PartialRestore) || strings.HasSuffix(path.Base(name), backend.HalfOverwritten)):
		return "", fmt.Errorf("%w: such a name marks an unfinished volume, which gets no backups: choose another one", backend.ErrInvalid)
	case kind == directoryOrName && slices.Contains([]string{"", t.Name}, strings.Trim(name, "/")):
		return t.Name + "/", nil
	case backend.TopDirectory(name) == t.Name && !slices.Contains(strings.Split(name, "/"), ".."):
		return name, nil
	case kind == recycledName:
		// The answer stays true, because a volume never leaves its tenant.
		bin, err := r.Gateway.Recycled(ctx)
		isMeant := func(v backend.VolumeInfo) bool {
			return strconv.FormatUint(uint64(v.ID), 10) == name && backend.TopDirectory(v.Name) == t.Name
		}
		if err != nil || slices.ContainsFunc(bin, isMeant) {
			return name, err
		}
	}
	return "", backend.NotOfTenant(t.Name)
}

// hideOthers removes from a reply what a tenant may not see. The handlers of tasks and documents do that themselves.
func hideOthers(tenant string, reply any) {
	switch reply := reply.(type) {
	case *pb.Volume:
		if backend.TopDirectory(string(reply.GetSourceName())) != tenant { // An admin has cloned it from elsewhere.
			reply.SourceName = nil
		}
	case *pb.VolumePage:
		reply.Volumes = slices.DeleteFunc(reply.Volumes, func(v *pb.Volume) bool { return backend.TopDirectory(string(v.GetName())) != tenant })
		for _, v := range reply.Volumes {
			hideOthers(tenant, v)
		}
	case *controlpb.PermissionList:
		reply.Permissions = slices.DeleteFunc(reply.Permissions, func(p *controlpb.Permission) bool { return backend.TopDirectory(p.GetVolume()) != tenant })
		for _, p := range reply.Permissions {
			if backend.TenantOfCertificate(p.GetClient()) != tenant {
				p.Client = "(another client)"
			}
		}
	}
}

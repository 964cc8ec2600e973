package control

import (
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/opencurve/curve-nbd/backend/pb"
)

// Row is a call with its rule, for tests in other packages.
type Row struct {
	protoreflect.MethodDescriptor
	HasRule, Remote, ForViewers, ForTenants bool
	// Names has a valid value for each field that is a name, in a tenant acme with a volume db and the target nas.
	Names map[string]string
}

// Rows returns all calls that a gateway serves, apart from gRPC's health service.
func Rows() (rows []Row) {
	services := []protoreflect.ServiceDescriptor{(*pb.KeyRequest)(nil).ProtoReflect().Descriptor().ParentFile().Services().ByName("Keys")}
	protoregistry.GlobalFiles.RangeFilesByPackage("curve.nbd.control.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			services = append(services, file.Services().Get(i))
		}
		return true
	})
	valid := map[fieldKind]string{
		volumeName: "acme/db", newName: "acme/db", optionalName: "acme/new", directoryOrName: "acme/", recycledName: "acme/gone", backupName: "acme/db/latest",
		targetName: "nas", optionalTarget: "nas", clientName: "acme.vm",
	}
	for _, service := range services {
		for i := range service.Methods().Len() {
			m := service.Methods().Get(i)
			r, has := rules[string(m.Name())]
			row := Row{m, has, r.level != nobody, r.level == viewers, r.tenants != nil, map[string]string{}}
			for path, kind := range r.tenants {
				if valid[kind] != "" {
					row.Names[path] = valid[kind]
				}
			}
			rows = append(rows, row)
		}
	}
	return rows
}

// LiftRateLimit lets each caller make any number of calls until a test ends.
func LiftRateLimit(t *testing.T) {
	usual := callBurst
	callBurst = 1 << 20
	t.Cleanup(func() { callBurst = usual })
}

package guarantees

import (
	"errors"
	"slices"

	"github.com/opencurve/curve-nbd/backend/attach"
)

// frontEnd is one column of the table.
type frontEnd struct {
	name string
	kind attach.Kind
	// install returns the front end of a machine, which does not run yet.
	install func(*machine) server
}

var (
	viaDevice  = &frontEnd{"device", attach.Device, func(m *machine) server { return &deviceServer{m: m} }}
	viaNBD     = &frontEnd{"NBD", attach.NBD, func(m *machine) server { return &nbdServer{m: m} }}
	viaVhost   = &frontEnd{"vhost-user", attach.Guest, func(m *machine) server { return &vhostServer{m: m} }}
	viaISCSI   = &frontEnd{"iSCSI", attach.Unit, installISCSI}
	viaNVMe    = &frontEnd{"NVMe", attach.Unit, installNVMe}
	viaLibrary = &frontEnd{"library", attach.Library, func(m *machine) server { return &libraryServer{m: m} }}

	forwardedPaths = of(forwarded(viaISCSI), forwarded(viaNVMe))
	allTargets     = append(of(viaISCSI, viaNVMe), forwardedPaths...)
	frontEnds      = slices.Concat(of(viaDevice, viaNBD, viaVhost), allTargets, of(viaLibrary))
)

// server is a front end on one machine. It lasts through the restarts of the machine's gateway.
type server interface {
	start()
	// stop ends the front end. With handOver, it keeps for the next start what `serve --replace` passes on.
	stop(handOver bool)
	// attach connects a new client to the cell's volume.
	attach(access) client
}

// access says what a client asks for. A front end that needs no setting for one treats it as plain.
type access int

const (
	plain access = iota
	// readOnly takes no lease where the front end can do without.
	readOnly
	// migrating may attach while the source of its migration still uses the volume.
	migrating
	// sharing may run beside other clients of its gateway.
	sharing
	// distant is migrating, and comes from another machine if the protocol allows that.
	distant
)

// errRefused is wrapped by the error of a request that the server has answered with a failure.
var errRefused = errors.New("refused")

// blockIO has one request in flight at a time, and never flushes.
type blockIO interface {
	read(p []byte, off int64) error
	write(p []byte, off int64) error
}

// client is a user of a volume.
type client interface {
	blockIO
	// resume does what the real client does when its gateway is back, after a handover or without one.
	resume(handedOver bool)
	// close says no goodbye, if the client is named. It may be repeated.
	close()
}

// named is a client that the gateway knows by its name.
type named interface {
	name() string
	// leave is close after a disconnect or a logout.
	leave()
}

// pauser is a client that tells its server when it stops to run, as the source of a migration.
type pauser interface{ pause() }

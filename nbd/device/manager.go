package device

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// States of a device, see the package's drawing.
const (
	StateConnecting  = "connecting"
	StateAttached    = "attached"
	StateReattaching = "reattaching"
	StateDetaching   = "detaching"
	// StateMoved: another writer has had the volume since, so all requests fail.
	StateMoved = "moved"
)

// Driver is the kernel's nbd driver; see kernel.Driver.
type Driver interface {
	Connect(kernel.Config) (index int, err error)
	Reconfigure(kernel.Config) error
	Disconnect(index int) error
}

// System reads and changes what the kernel shows of devices; see kernel.System.
type System interface {
	State(index int) (kernel.State, error)
	Devices() ([]int, error)
	Users(index int) ([]string, error)
	Flush(ctx context.Context, index int) (release func(), err error)
	Announce(index int) error
	Change(ctx context.Context, c kernel.Change) error
	WaitsForOnly() bool
}

// Options of New.
type Options struct {
	Gateway *gateway.Gateway
	Server  *nbd.Server
	Driver  Driver
	// Ioctl is the driver for devices with Spec.Ioctl.
	Ioctl  Driver
	System System
	// StatePath is the file that lists what is mapped.
	StatePath string
	// Records are shared with the gateways of other machines, or nil. Only devices of releases 3 and 4 need them.
	Records backend.RecordStore
	Logger  *slog.Logger
	// Stores, if set, returns the gateway for a Spec.Store. It must stay open until the manager and the server are closed.
	Stores func(ctx context.Context, store string) (*gateway.Gateway, error)
}

// Manager has the devices of one gateway. Safe for concurrent use.
type Manager struct {
	records backend.RecordStore
	gateway *gateway.Gateway
	server  *nbd.Server
	driver  Driver
	ioctl   Driver
	system  System
	path    string
	log     *slog.Logger
	turn    driverLock

	observer observer
	stores   func(context.Context, string) (*gateway.Gateway, error)

	mu     sync.Mutex // guards all below
	all    []*mapping
	closed bool
}

// New returns a manager without devices. Restore adds those of the state file.
func New(o Options) *Manager {
	o.Logger = cmp.Or(o.Logger, slog.New(slog.DiscardHandler))
	return &Manager{
		gateway: o.Gateway, records: o.Records, server: o.Server, driver: o.Driver, ioctl: o.Ioctl, system: o.System, path: o.StatePath, log: o.Logger, turn: newTurn(),
		observer: observerOf(o.System), stores: o.Stores,
	}
}

// Device describes a mapping.
type Device struct {
	Path, Volume string
	State        string
	// Problem says why the device is not attached, "" when it is.
	Problem string
	// Size is in whole blocks of BlockSize.
	Size, BlockSize int64
	ReadOnly        bool
	Connections     int
	Timeout         time.Duration
	Reattach        time.Duration
	Since           time.Time
	PID             int
	// Ioctl, Shared, Standby, Guest and Image: see Spec.
	Ioctl, Shared, Standby, Guest bool
	Image                         string
	// Cluster is the id of the CurveBS cluster that has the volume, or "".
	Cluster string
}

func (m *mapping) device() Device {
	m.mu.Lock()
	defer m.mu.Unlock()
	r, state := m.record, m.state
	if state == StateAttached && m.anchor != nil && m.anchor.IsLost() {
		state = StateMoved
	}
	return Device{
		Path: m.path(), Volume: r.Volume, State: state, Problem: m.problem, Size: m.size, BlockSize: r.BlockSize, ReadOnly: r.ReadOnly,
		Connections: r.Connections, Timeout: r.Timeout, Reattach: r.Reattach, Since: r.Since, PID: os.Getpid(),
		Ioctl: r.Ioctl, Shared: r.Shared, Standby: r.Standby, Guest: r.isForGuest(), Image: r.Image, Cluster: m.cluster(),
	}
}

// Map makes a device of a volume, and returns when it is usable. After an error nothing is left of it. Map returns
// backend.ErrExists if the volume has a device and the spec is not Shared, and ErrBusy if the device is in use or the
// volume is open elsewhere. Other errors include ErrNotFound, ErrInvalid, ErrNotSupported and ErrClosed.
func (m *Manager) Map(ctx context.Context, spec Spec) (Device, error) {
	spec = m.complete(spec)
	if err := spec.check(); err != nil {
		return Device{}, err
	}
	g, err := m.gatewayOf(ctx, spec.Store)
	if err != nil {
		return Device{}, err
	}
	if err := g.CheckMigratable(); err != nil && spec.Standby {
		return Device{}, err
	}
	info, err := g.Describe(ctx, spec.Volume)
	if err != nil {
		return Device{}, err
	}
	d := newMapping(m, record{
		Index: kernel.AnyDevice, Volume: info.Name, Store: spec.Store, Backend: backendID(m.linkOf(g, info.Name), spec.Guest || spec.Standby), ReadOnly: spec.ReadOnly || info.ReadOnly,
		BlockSize: spec.BlockSize, Connections: spec.Connections, Timeout: spec.Timeout, Reattach: spec.Reattach, Since: time.Now().UTC().Truncate(time.Second),
		Ioctl: spec.Ioctl, Image: spec.Image, Shared: spec.Shared, Movable: spec.Movable, Standby: spec.Standby,
	}, StateConnecting)
	d.gateway.Store(g)
	if err := m.add(d); err != nil {
		return Device{}, err
	}
	if err := d.connect(ctx, spec); err != nil {
		d.stop()
		close(d.keeperDone)
		m.forget(d)
		return Device{}, err
	}
	d.set(StateAttached, nil)
	m.announce(d)
	// A failure does no harm: a gateway that starts again finds the device by its Backend.
	if err := m.save(); err != nil {
		m.log.Warn("device is mapped, but its number is not written down", "device", d.path(), "error", err)
	}
	go d.keep()
	m.log.Info("device attached", "device", d.path(), "volume", info.Name, "connections", spec.Connections)
	return d.device(), nil
}

// backendID makes the identifier that the kernel shows for a mapping in sysfs. It has a prefix that all gateways share,
// a random text for this mapping, and the volume's name. A udev rule makes the link in /dev/curve from that name, so
// the link is right even while no gateway runs.
func backendID(volume string, guest bool) string {
	prefix := backendPrefix
	if guest {
		prefix = guestPrefix
	}
	return prefix + rand.Text() + " " + LinkName(volume)
}

const (
	backendPrefix = "curve-nbd "
	// guestPrefix marks a device of Spec.Guest for scripts/udev, and for later gateways.
	guestPrefix = backendPrefix + "guest-"
)

func (r *record) isForGuest() bool { return strings.HasPrefix(r.Backend, guestPrefix) }

// IsBackend says whether a device that shows such a Backend is a gateway's.
func IsBackend(text string) bool { return strings.HasPrefix(text, backendPrefix) }

// announce makes udev look at a device again. The kernel's own event comes before the device
// shows its Backend, or not at all.
func (m *Manager) announce(d *mapping) {
	if err := m.system.Announce(d.record.Index); err != nil {
		m.log.Warn("udev may not know what the device is now", "device", d.path(), "error", err)
	}
}

// add registers a mapping, and writes the state file. It must precede the connect.
func (m *Manager) add(d *mapping) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return fmt.Errorf("gateway is shutting down: %w", backend.ErrClosed)
	}
	for _, other := range m.all {
		if other.record.Volume != d.record.Volume || other.cluster() != d.cluster() || d.record.Shared && !other.record.Standby {
			continue
		} else if other.record.Index == kernel.AnyDevice {
			return fmt.Errorf("%w: %s is being mapped already", backend.ErrExists, d.record.Volume)
		}
		return fmt.Errorf("%w: %s is mapped to %s already", backend.ErrExists, d.record.Volume, other.path())
	}
	m.all = append(m.all, d)
	if err := m.saveLocked(); err != nil {
		m.all = m.all[:len(m.all)-1]
		return err
	}
	return nil
}

// amend changes the record of a mapping, under both Manager.mu and mapping.mu.
func (m *Manager) amend(d *mapping, change func(*record)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	change(&d.record)
}

// forget drops a mapping whose device is gone.
func (m *Manager) forget(d *mapping) {
	d.stop()
	<-d.keeperDone
	m.mu.Lock()
	m.all = slices.DeleteFunc(m.all, func(x *mapping) bool { return x == d })
	err := m.saveLocked()
	m.mu.Unlock()
	if err != nil {
		m.log.Warn("device is gone, but still written down", "device", d.path(), "error", err)
	}
	d.release()
}

func (m *Manager) save() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.saveLocked()
}

func (m *Manager) saveLocked() error {
	var records []record
	for _, d := range m.all {
		records = append(records, d.record)
	}
	return saveState(m.path, records)
}

// list is what is mapped now.
func (m *Manager) list() []*mapping {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.all)
}

// Devices lists what is mapped, by number.
func (m *Manager) Devices() []Device {
	all := m.list()
	slices.SortFunc(all, func(a, b *mapping) int { return a.recorded().Index - b.recorded().Index })
	list := make([]Device, len(all))
	for i, d := range all {
		list[i] = d.device()
	}
	return list
}

// Restore reattaches the devices of the state file in the background, and their IO waits meanwhile. It drops devices
// that are gone, and continues to serve the sockets that another gateway has handed over. It returns backend.ErrInvalid
// for a malformed state file.
func (m *Manager) Restore(handed []Handed) error {
	records, err := loadState(m.path)
	if err != nil {
		return err
	}
	defer closeHanded(handed)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, r := range records {
		if r.Ioctl {
			m.logLostIoctl(r)
			continue
		}
		if r.Index == kernel.AnyDevice {
			if r.Index, err = m.find(r.Backend); err != nil {
				return err
			}
		}
		if r.Index == kernel.AnyDevice {
			continue // it was never connected
		}
		d := newMapping(m, r, StateReattaching)
		for i := range handed {
			if handed[i].Backend == r.Backend {
				d.handed, handed[i].Sockets = handed[i].Sockets, nil
			}
		}
		m.all = append(m.all, d)
		go d.keep()
	}
	// A failure does no harm, as the file has the same devices: a gateway must start on a
	// full disk too.
	if err := m.saveLocked(); err != nil {
		m.log.Warn("what is mapped is written down as the gateway before left it", "error", err)
	}
	return nil
}

// find looks for the device of a mapping.
func (m *Manager) find(backendID string) (int, error) {
	devices, err := m.system.Devices()
	if err != nil {
		return 0, err
	}
	for _, index := range devices {
		if st, err := m.observer.Connection(index); err == nil && st.Backend == backendID {
			return index, nil
		}
	}
	return kernel.AnyDevice, nil
}

// stopAll refuses new devices, tells all mappings to stop, and returns them.
func (m *Manager) stopAll() []*mapping {
	m.mu.Lock()
	m.closed = true
	all := slices.Clone(m.all)
	m.mu.Unlock()
	for _, d := range all {
		if r, g := d.device(), d.gateway.Load(); !r.Ioctl && g != nil {
			g.KeepForSuccessor(r.Volume)
		}
		d.stop()
	}
	m.awaitDriver()
	return all
}

// Close stops the keepers, and leaves the devices to the next gateway. It disconnects those that are attached by ioctl.
// Call it before the server's Shutdown.
func (m *Manager) Close() error {
	all := m.stopAll()
	ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
	defer cancel()
	var errs []error
	for _, d := range all {
		<-d.keeperDone
		if d.record.Ioctl {
			errs = append(errs, m.end(ctx, d))
		}
		d.release()
	}
	return errors.Join(errs...)
}

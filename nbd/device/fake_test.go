package device

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/nbd"
	"github.com/opencurve/curve-nbd/nbd/kernel"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// fakeKernel is a Driver and a System without a kernel. Like the driver it holds the
// sockets that it is given, and takes a fresh one only for a broken one.
type fakeKernel struct {
	mu      sync.Mutex
	devices map[int]*fakeDevice
	// fail, when set, is what the next Connect says; wrongSize makes devices that do
	// not become usable.
	fail      error
	wrongSize bool
	// sawWrongSize is called when somebody looks at such a device.
	sawWrongSize func()
	users        []string
	claimed      bool
	// underWay, when set, is what a change of size waits for.
	underWay     func(*fakeDevice)
	frozen, hung bool
	// old is a kernel that does not wait for an only socket.
	old bool
	// announced is what udev last saw of each device: its Backend, "" for none.
	announced map[int]string
	// protected is the flag of `blockdev --setro`, and timers counts the changes of Resend.
	protected bool
	timers    int
	// inFlight is the number of requests that the kernel waits for.
	inFlight uint64
	// stateTakes delays State. Set it while no manager runs.
	stateTakes time.Duration
	// hangUpTakes is how long after a Disconnect the server sees the end of the connections.
	hangUpTakes time.Duration
}

type fakeDevice struct {
	// unpartedAt is the size at which its partitions were last removed.
	unpartedAt int64
	config     kernel.Config
	sockets    []net.Conn // nil for a broken one
	size       int64
	resend     time.Duration
}

var must = testkit.Must

func newFakeKernel() *fakeKernel {
	return &fakeKernel{devices: make(map[int]*fakeDevice), announced: make(map[int]string)}
}

func takeSocket(f *os.File) net.Conn {
	c, err := net.FileConn(f)
	if err != nil {
		panic(err)
	}
	return c
}

func (k *fakeKernel) Connect(c kernel.Config) (int, error) {
	k.call()
	defer k.mu.Unlock()
	if k.fail != nil {
		return 0, k.fail
	}
	index := c.Index
	for index == kernel.AnyDevice || c.Index == kernel.AnyDevice && k.devices[index] != nil {
		index++
	}
	if k.devices[index] != nil {
		return 0, fmt.Errorf("%w: %s", backend.ErrBusy, kernel.DevicePath(index))
	}
	d := &fakeDevice{config: c, size: c.Size}
	for _, f := range c.Sockets {
		d.sockets = append(d.sockets, takeSocket(f))
	}
	k.devices[index] = d
	return index, nil
}

func (k *fakeKernel) Reconfigure(c kernel.Config) error {
	k.call()
	defer k.mu.Unlock()
	d := k.devices[c.Index]
	if d == nil || d.config.Backend != c.Backend {
		return backend.ErrNotFound
	}
	if c.Timeout > 0 {
		d.config.Timeout = c.Timeout
	}
	for _, f := range c.Sockets {
		for i, s := range d.sockets {
			if s == nil {
				d.sockets[i] = takeSocket(f)
				break
			}
		}
	}
	return nil
}

// Change waits, when the kernel freezes devices, for what is under way on a device. The
// real one holds locks meanwhile that every call of Driver would wait for, in a way that
// cannot be interrupted: to make one is an error here.
func (k *fakeKernel) Change(_ context.Context, c kernel.Change) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.devices[c.Index]
	if d == nil || d.config.Backend != c.Backend {
		return backend.ErrNotFound
	}
	if c.Resend > 0 {
		d.config.Timeout, d.resend = 0, c.Resend
		k.timers++
	}
	k.protected = k.protected && !c.Reset
	if c.NoPartitions {
		d.unpartedAt = d.size
	}
	if c.Size == 0 {
		return nil
	}
	if underWay := k.underWay; underWay != nil {
		k.frozen = true
		k.mu.Unlock()
		underWay(d)
		k.mu.Lock()
		k.frozen = false
	}
	d.size = c.Size
	return nil
}

func (k *fakeKernel) WaitsForOnly() bool { return !k.old }

// call begins a call of Driver.
func (k *fakeKernel) call() {
	k.mu.Lock()
	if k.frozen {
		k.hung = true
	}
}

func (k *fakeKernel) Disconnect(index int) error {
	k.call()
	defer k.mu.Unlock()
	if d := k.devices[index]; d != nil {
		for _, s := range d.sockets {
			if s != nil {
				time.AfterFunc(k.hangUpTakes, func() { s.Close() })
			}
		}
	}
	delete(k.devices, index)
	return nil
}

// State would wait for a device without a socket, as it does in Linux 6.12 while somebody tunes the queue.
func (k *fakeKernel) State(index int) (kernel.State, error) {
	time.Sleep(k.stateTakes)
	st, err := k.Connection(index)
	k.mu.Lock()
	defer k.mu.Unlock()
	if d := k.devices[index]; d != nil {
		st.BlockSize = d.config.BlockSize
		k.hung = k.hung || slices.Contains(d.sockets, nil)
	}
	return st, err
}

func (k *fakeKernel) Activity(int) (kernel.Activity, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return kernel.Activity{InFlight: k.inFlight}, nil
}

func (k *fakeKernel) Connection(index int) (kernel.State, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.devices[index]
	if d == nil {
		return kernel.State{}, nil
	}
	st := kernel.State{Connected: true, Backend: d.config.Backend, PID: int64(index) + 100, Size: d.size, ReadOnly: d.config.ReadOnly || k.protected}
	if k.wrongSize {
		st.Size = 0
		k.sawWrongSize()
	}
	return st, nil
}

func (k *fakeKernel) Devices() (list []int, err error) {
	for i := range 4 {
		list = append(list, i)
	}
	return list, nil
}

func (k *fakeKernel) Users(int) ([]string, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.users, nil
}

func (k *fakeKernel) Flush(context.Context, int) (func(), error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.claimed {
		return nil, backend.ErrBusy
	}
	return func() {}, nil
}

func (k *fakeKernel) Announce(index int) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.announced[index] = ""
	if d := k.devices[index]; d != nil {
		k.announced[index] = d.config.Backend
	}
	return nil
}

// seen is what udev last saw of a device.
func (k *fakeKernel) seen(index int) string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.announced[index]
}

// breakSocket breaks one connection of a device.
func (k *fakeKernel) breakSocket(index, socket int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.devices[index].sockets[socket].Close()
	k.devices[index].sockets[socket] = nil
}

// working says that every connection of a device answers.
func (k *fakeKernel) working(index int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	d := k.devices[index]
	if d == nil {
		return false
	}
	for _, s := range d.sockets {
		if s == nil || ask(s) != nil {
			return false
		}
	}
	return true
}

// ask sends a flush and takes the answer.
func ask(c net.Conn) error { return request(c, 3, 0, nil) }

// write writes the first block and takes the answer.
func write(c net.Conn) error { return request(c, 1, 0, make([]byte, 4096)) }

func request(c net.Conn, command byte, offset int64, payload []byte) error {
	request := make([]byte, 28, 28+len(payload))
	copy(request, []byte{0x25, 0x60, 0x95, 0x13, 0, 0, 0, command})
	binary.BigEndian.PutUint64(request[16:], uint64(offset))
	binary.BigEndian.PutUint32(request[24:], uint32(len(payload)))
	if _, err := c.Write(append(request, payload...)); err != nil {
		return err
	}
	c.SetReadDeadline(time.Now().Add(timeout))
	reply := make([]byte, 16)
	if n, err := c.Read(reply); err != nil || n != 16 {
		return errors.Join(err, fmt.Errorf("%d bytes of a reply", n))
	}
	if reply[7] != 0 {
		return fmt.Errorf("error %d", reply[7])
	}
	return nil
}

const timeout = 2 * time.Minute

// stallable are chunks that answer nothing between stall and resume.
type stallable struct {
	backend.Chunks
	mu      sync.Mutex
	stalled chan struct{}
}

func (s *stallable) stall() (resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	stalled := make(chan struct{})
	s.stalled = stalled
	return sync.OnceFunc(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.stalled = nil
		close(stalled)
	})
}

func (s *stallable) state() chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stalled
}

func (s *stallable) Try(op *backend.Op) bool { return s.state() == nil && s.Chunks.Try(op) }

func (s *stallable) Submit(op *backend.Op) {
	stalled := s.state()
	if stalled == nil {
		s.Chunks.Submit(op)
		return
	}
	go func() { <-stalled; s.Chunks.Submit(op) }()
}

// rig is a gateway with volumes a and b, and a manager on a fake kernel.
type rig struct {
	t      *testing.T
	dir    string
	kernel *fakeKernel
	store  *embedded.Backend
	chunks *stallable
	*Manager
	gateway *gateway.Gateway
	end     func()
	// shared, if set, are the records of a cluster.
	shared backend.RecordStore
	stores func(context.Context, string) (*gateway.Gateway, error)
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t, dir: t.TempDir(), kernel: newFakeKernel()}
	store, err := embedded.OpenMemory(embedded.Options{})
	must(t, err)
	t.Cleanup(func() { store.Close() })
	r.store = store
	r.chunks = &stallable{Chunks: store.Chunks()}
	r.gateway = gateway.New(store.Meta(), r.chunks, gateway.Options{Owner: "test"})
	for _, name := range []string{"a", "b"} {
		if _, err := r.gateway.CreateVolume(t.Context(), backend.VolumeSpec{Name: name, Size: 8 << 20}); err != nil {
			t.Fatal(err)
		}
	}
	r.start()
	t.Cleanup(func() { r.end(); r.gateway.Close(context.Background()) })
	return r
}

// start makes a manager as a gateway that starts does.
func (r *rig) start() {
	r.t.Helper()
	server := nbd.NewServer(r.gateway, nbd.Options{})
	r.Manager = New(Options{Gateway: r.gateway, Server: server, Driver: r.kernel, Ioctl: fakeIoctl{r.kernel}, System: r.kernel, Records: r.shared, Stores: r.stores, StatePath: filepath.Join(r.dir, "run", "devices")})
	m := r.Manager
	r.end = func() {
		m.Close()
		server.Shutdown(context.Background())
	}
}

// restart ends the manager and starts another, which takes the devices up.
func (r *rig) restart() {
	r.t.Helper()
	r.end()
	r.kernel.mu.Lock()
	for _, d := range r.kernel.devices { // the kernel sees its peers end
		for i, s := range d.sockets {
			if s != nil {
				s.Close()
			}
			d.sockets[i] = nil
		}
	}
	r.kernel.mu.Unlock()
	r.start()
	if err := r.Restore(nil); err != nil {
		r.t.Fatal(err)
	}
}

func (r *rig) until(what string, ok func() bool) {
	r.t.Helper()
	poll.Wait{Limit: timeout, Every: time.Millisecond}.Until(r.t, what, ok, func() string { return fmt.Sprintf("devices %+v", r.Devices()) })
}

func spec(volume string) Spec {
	return Spec{Volume: volume, Index: kernel.AnyDevice, Connections: 2, BlockSize: DefaultBlockSize, Timeout: time.Second, Reattach: time.Minute}
}

func (r *rig) mapped(s Spec) Device {
	r.t.Helper()
	d, err := r.Map(r.t.Context(), s)
	if err != nil {
		r.t.Fatal(err)
	}
	return d
}

// attached says that there is one device, and that it works.
func (r *rig) attached() bool {
	list := r.Devices()
	return len(list) == 1 && list[0].State == StateAttached && r.kernel.working(0)
}

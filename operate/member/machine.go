// Package member makes a machine a member of a cluster, and takes it out again. It writes the settings of the
// machine's servers, gets their certificates, and has systemd run them.
//
// The files in /etc/curve/servers are all its state. Each operation compares them with what was asked for and
// returns a Plan of the missing steps, so an operation can be shown without being done, and can be repeated after
// any interruption.
package member

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/coreos/go-systemd/v22/unit"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/host/site"
)

// The units of the package name the same paths.
const (
	gatewayFile = "/etc/curve/curve-nbd.yaml"
	serversDir  = "/etc/curve/servers"
	profileFile = serversDir + "/machine.yaml"
	tlsDir      = "/etc/curve/tls"
	cacheFile   = "/etc/curve/mds-addresses"
	mdsDir      = "/var/lib/curve-nbd-mds"
	controlPath = "/run/curve-nbd/control.sock"
	// diskDir is the data directory of a chunkserver within its disk.
	diskDir = "curve-nbd"

	gatewayUnit = "curve-nbd.service"
	mapUnit     = "curve-nbd-map.service"
	mdsUnit     = "curve-nbd-mds.service"
)

// wantedMDS is the number of machines that run an MDS. The first copysets wait for as many machines, or else a first
// machine with three disks would hold every replica.
const wantedMDS = 3

// Machine is this machine.
type Machine struct {
	// Root precedes all fixed paths. It is "" except in tests.
	Root     string
	Services Services
	Mounts   site.Mounts
	// Say gets each step before it is done, and warnings.
	Say func(line string)
	// CheckSettings returns what a command would find wrong with a file of settings. Restart needs it.
	CheckSettings func(command, file string) error
	// Medium returns the kind of the disk below a directory. It may be nil.
	Medium func(dir string) backend.Medium
}

// profile is what all servers of a machine have in common.
type profile struct {
	Address string `yaml:"address"`
	Zone    string `yaml:"zone,omitempty"`
	Machine string `yaml:"machine,omitempty"`
	// Certificate is the name in the certificates that the machine gets with a token.
	Certificate string `yaml:"certificate"`
	// GatewayOnly says that the machine has only the certificates of a gateway and of a viewer.
	GatewayOnly bool `yaml:"gateway_only,omitempty"`
	// Metrics says that new servers get a port for their metrics.
	Metrics bool `yaml:"metrics,omitempty"`
}

// server has the keys that this package writes into the settings of an MDS or a chunkserver. The file is written
// once, so keys that the operator adds stay.
type server struct {
	DataDir     string   `yaml:"data_dir"`
	Listen      string   `yaml:"listen"`
	PeerListen  string   `yaml:"peer_listen,omitempty"`
	Join        []string `yaml:"join,omitempty,flow"`
	MDS         []string `yaml:"mds,omitempty,flow"`
	MDSCache    string   `yaml:"mds_cache,omitempty"`
	MinMachines int      `yaml:"min_machines,omitempty"`
	Zone        string   `yaml:"zone,omitempty"`
	Machine     string   `yaml:"machine,omitempty"`
	Pool        string   `yaml:"pool,omitempty"`
	TLSDir      string   `yaml:"tls_dir"`
	HTTPListen  string   `yaml:"http_listen,omitempty"`
	// Advertise is only read.
	Advertise string `yaml:"advertise,omitempty"`
}

func (s server) isMDS() bool { return s.PeerListen == "" }

func (s server) command() string {
	if s.isMDS() {
		return "mds"
	}
	return "chunkserver"
}

func (s server) disk() string { return filepath.Dir(s.DataDir) }

func (s server) address() string {
	if s.Advertise != "" {
		return s.Advertise
	}
	return s.Listen
}

func (s server) unit() string {
	if s.isMDS() {
		return mdsUnit
	}
	return "curve-nbd-chunkserver@" + unit.UnitNamePathEscape(s.disk()) + ".service"
}

func (s server) file() string {
	if s.isMDS() {
		return serversDir + "/mds.yaml"
	}
	return serversDir + "/chunkserver-" + unit.UnitNamePathEscape(s.disk()) + ".yaml"
}

func (s server) String() string {
	if s.isMDS() {
		return "the MDS"
	}
	return "the chunkserver of " + s.disk()
}

// state is what the files of a machine say.
type state struct {
	member  bool
	profile profile
	// mds has at most one element.
	mds, chunkservers []server
	gateway           gatewaySettings
}

func (m Machine) path(fixed string) string { return m.Root + fixed }

func (m Machine) sayf(format string, args ...any) { m.Say(fmt.Sprintf(format, args...)) }

func (m Machine) read() (s state, err error) {
	if s.gateway, err = readGatewaySettings(m.path(gatewayFile)); err != nil {
		return s, err
	}
	entries, err := os.ReadDir(m.path(serversDir))
	if errors.Is(err, fs.ErrNotExist) {
		return s, nil
	}
	for _, e := range entries {
		var one server
		switch file := serversDir + "/" + e.Name(); {
		case err != nil || filepath.Ext(file) != ".yaml":
		case file == profileFile:
			s.member, err = true, readYAML(m.path(file), &s.profile)
		default:
			if err = readYAML(m.path(file), &one); err == nil && one.file() != file {
				err = plain.UsageErrorf("the data_dir or peer_listen in %s does not match the file's name: undo that change, or move the file elsewhere", m.path(file))
			} else if one.isMDS() {
				s.mds = append(s.mds, one)
			} else {
				s.chunkservers = append(s.chunkservers, one)
			}
		}
	}
	return s, err
}

var errNoMember = fmt.Errorf("%w: this machine was not set up with `curve-nbd cluster init` or `curve-nbd cluster join`", backend.ErrNotFound)

// Lock keeps two commands from changing the machine at once.
func (m Machine) Lock() (unlock func() error, err error) {
	path := filepath.Dir(m.path(gatewayFile))
	if err := os.MkdirAll(path, 0o755); err != nil {
		return nil, err
	}
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if unix.Flock(int(dir.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		dir.Close()
		return nil, fmt.Errorf("%w: another cluster command is changing this machine: wait until it has ended", backend.ErrBusy)
	}
	return dir.Close, nil
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func isEmpty(dir string) bool {
	entries, err := os.ReadDir(dir)
	return errors.Is(err, fs.ErrNotExist) || err == nil && (len(entries) == 0 || len(entries) == 1 && entries[0].Name() == "lost+found")
}

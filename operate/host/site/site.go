// Package site says where a server runs, as an operator knows it: on which machine and disk, and who starts it.
//
// A server finds out its site when it starts, because a disk that has died no longer reports its serial number.
package site

import (
	"cmp"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// Setup says how a server was installed, and so with which commands it is started.
type Setup string

const (
	// ByHand is a server that its operator starts in some way of their own.
	ByHand Setup = "hand"
	// Package is a server that systemd runs with a unit of the package.
	Package Setup = "package"
	// Chart is a pod of the Helm chart.
	Chart Setup = "chart"
	// Playground is a server of `curve-nbd cluster up`.
	Playground Setup = "playground"
)

// Site is the location of one server. Its JSON form is stored, and sent between servers. It is zero if it is not known.
type Site struct {
	Machine string `json:"machine,omitempty"`
	Setup   Setup  `json:"setup,omitempty"`
	// Unit is the systemd unit of a Package, and Namespace the Kubernetes namespace of a Chart.
	Unit      string `json:"unit,omitempty"`
	Namespace string `json:"namespace,omitempty"`
	// Dir is the data directory, and Disk the mount point by which people know it. Both are "" for a server without data.
	Dir    string `json:"dir,omitempty"`
	Disk   string `json:"disk,omitempty"`
	Device string `json:"device,omitempty"`
	Serial string `json:"serial,omitempty"`
	// Metrics is the HOST:PORT on which it serves /metrics, "" for none.
	Metrics string `json:"metrics,omitempty"`
}

// maxEncoded bounds an encoded Site, in bytes.
const maxEncoded = 4096

// Encode returns the site for Decode.
func (s Site) Encode() []byte {
	data, _ := json.Marshal(s) // it has only strings
	return data
}

// Decode returns the zero Site for data that is missing, damaged or too long: a problem is still of use without it.
func Decode(data []byte) (s Site) {
	if len(data) > maxEncoded || json.Unmarshal(data, &s) != nil {
		return Site{}
	}
	return s
}

// Locate returns a subject with the machine and the disk of the site.
func (s Site) Locate(subject problem.Subject) problem.Subject {
	subject.Machine, subject.Disk, subject.Device, subject.Serial = s.Machine, s.Disk, s.Device, s.Serial
	return subject
}

// Find returns the site of this process, without Metrics. configFile is its --config, and dataDir may be "".
func Find(configFile, dataDir string) Site {
	host, _ := os.Hostname()
	return surroundings{host: host, env: os.Getenv, mounts: ReadMounts(), sys: "/sys"}.find(configFile, dataDir)
}

// surroundings are the facts of a machine from which a site follows.
type surroundings struct {
	host   string
	env    func(string) string
	mounts Mounts
	// sys is where sysfs is mounted.
	sys string
}

// The units of the package name these files.
const (
	gatewayFile = "/etc/curve/curve-nbd.yaml"
	serversDir  = "/etc/curve/servers"
)

func (in surroundings) find(configFile, dataDir string) Site {
	s := Site{Machine: cmp.Or(in.host, "unknown host"), Setup: ByHand}
	if dataDir != "" {
		s.Dir = Resolve(dataDir)
		mount := in.mounts.Of(s.Dir)
		s.Device, s.Serial = deviceOf(in.sys, mount)
		// A directory deep in a file system shares it with others, so the mount point would not tell them apart.
		s.Disk = s.Dir
		if mount.Point != "/" && mount.Point == filepath.Dir(s.Dir) {
			s.Disk = mount.Point
		}
	}
	name := strings.TrimSuffix(filepath.Base(configFile), ".yaml")
	instance, isChunkserver := strings.CutPrefix(name, "chunkserver-")
	switch inServers := filepath.Dir(configFile) == serversDir; {
	case in.env("CHART_NAMESPACE") != "":
		s.Setup, s.Namespace, s.Machine = Chart, in.env("CHART_NAMESPACE"), cmp.Or(in.env("NODE"), s.Machine)
		s.Disk = cmp.Or(in.env("CHART_DATA_DIR"), s.Disk)
	case inServers && isChunkserver:
		s.Setup, s.Unit, s.Disk = Package, "curve-nbd-chunkserver@"+instance+".service", filepath.Dir(s.Dir)
	case inServers && name == "mds":
		s.Setup, s.Unit = Package, "curve-nbd-mds.service"
	case configFile == gatewayFile && (in.env("NOTIFY_SOCKET") != "" || exists(serversDir)):
		s.Setup, s.Unit = Package, "curve-nbd.service"
	case dataDir != "" && exists(filepath.Join(filepath.Dir(s.Dir), "cluster.json")):
		s.Setup = Playground
	}
	return s
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

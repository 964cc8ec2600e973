package gatewayname

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/storage/disk"
	"github.com/opencurve/curve-nbd/storage/mds/store"
)

const (
	format = 1
	// maxFile bounds the size of a name file, in bytes.
	maxFile = 16 << 10
)

// state is the content of a name file.
type state struct {
	Format  int      `json:"format"`
	Owner   string   `json:"owner"`
	Machine string   `json:"machine"`
	Tokens  []string `json:"tokens"`
	// Boot is the boot id of the kernel under which the file was written. Inode identifies the location to which it was
	// written, so a copy of the file that is read under the same kernel has the wrong Inode.
	Boot  string `json:"boot"`
	Inode string `json:"inode"`
}

// decode returns the zero state for a file that is damaged or of a newer version. The gateway then has to claim its
// name again.
func decode(text string) (s state) {
	if json.Unmarshal([]byte(text), &s) != nil || s.Format != format || store.CheckOwner(s.Owner) != nil || s.Machine == "" {
		return state{}
	}
	return s
}

// absence is what a starting gateway knows about the end of the process that stored its name.
type absence struct {
	// certain means that the process has exited. Otherwise it has been silent for atLeast, which is 0 if nothing is
	// known.
	certain bool
	atLeast time.Duration
	// onSocket means that the name was read from beside the control socket, where no other gateway can have found it.
	onSocket bool
}

// kernel has the facts that distinguish a restart of the gateway from a reboot.
type kernel struct {
	boot   string
	uptime time.Duration
}

func readKernel() *kernel {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // without it, no absence is certain
	var up unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &up)
	return &kernel{strings.TrimSpace(string(boot)), time.Duration(up.Nano())}
}

// nameFile is the path of a name file, and the inode that distinguishes it from a copy.
type nameFile struct{ path, inode string }

// files has the files that store a name. The first is beside the control socket, and is lost at a reboot. The second
// survives a reboot. It is left out if a gateway in another container has the same directory and socket path, and has
// locked it.
type files struct {
	opts      Options
	nameFiles []nameFile
	lock      *os.File
}

func inodeOf(path string) string {
	var s unix.Stat_t
	if unix.Stat(path, &s) != nil {
		return ""
	}
	return fmt.Sprint(s.Dev, ":", s.Ino)
}

func openFiles(o Options) *files {
	_ = os.MkdirAll(filepath.Dir(o.Control), 0o755) // the control socket reports a failure
	f := &files{opts: o, nameFiles: []nameFile{{o.Control + ".name", inodeOf(filepath.Dir(o.Control))}}}
	path := filepath.Join(o.Dir, fmt.Sprintf("gateway-%.8x", sha256.Sum256([]byte(o.Control))))
	_ = disk.MakePrivateDir(o.Dir)
	lock, err := os.OpenFile(path+".lock", os.O_RDONLY|os.O_CREATE|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		o.Log.Info("the gateway's name is kept only until the next reboot", "error", err)
		return f
	}
	f.lock = lock
	if unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB) == nil {
		f.nameFiles = append(f.nameFiles, nameFile{path + ".json", inodeOf(lock.Name())})
	}
	return f
}

// read returns the first stored state, or the zero one.
func (f *files) read() (state, absence) {
	for i, p := range f.nameFiles {
		text, _ := textfile.Read(p.path, maxFile)
		switch s, now := decode(text), f.opts.kernel; {
		case s.Owner == "":
		case s.Boot == now.boot:
			return s, absence{certain: s.Boot != "" && s.Inode == p.inode, onSocket: i == 0}
		default:
			return s, absence{atLeast: max(now.uptime, 1)}
		}
	}
	return state{}, absence{}
}

// write logs a failure and goes on: a full disk must not keep the gateway from serving.
func (f *files) write(s state) {
	for _, p := range f.nameFiles {
		s.Format, s.Boot, s.Inode = format, f.opts.kernel.boot, p.inode
		data, _ := json.Marshal(s) // it has only strings and a number
		if old, _ := textfile.Read(p.path, maxFile); old == string(data) {
			continue
		}
		if err := renameio.WriteFile(p.path, data, 0o600, renameio.WithTempDir(filepath.Dir(p.path))); err != nil {
			f.opts.Log.Warn("cannot store the gateway's name", "error", err)
		}
	}
}

func (f *files) close() error {
	if f.lock == nil {
		return nil
	}
	return f.lock.Close()
}

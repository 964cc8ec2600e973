package doctor

import (
	"io/fs"
	"path"
	"slices"
	"strings"
)

// NVMeControllers checks how this machine is connected to gateways over NVMe/TCP, if it is. sys is its /sys.
func NVMeControllers(sys fs.FS) (r Report) {
	read := func(parts ...string) string {
		b, _ := fs.ReadFile(sys, path.Join(parts...)) // a controller may go at any time
		return strings.TrimSpace(string(b))
	}
	dirs, _ := fs.Glob(sys, "class/nvme/nvme*") // the patterns are valid
	paths, _ := fs.Glob(sys, "class/nvme/nvme*/nvme*c*n*")
	for _, dir := range dirs {
		if read(dir, "model") != "curve-nbd" || read(dir, "cntrltype") == "discovery" {
			continue
		}
		state, stranded := read(dir, "state"), ""
		for _, own := range paths {
			isUsable := func(p string) bool {
				return read(p, "uuid") == read(own, "uuid") && read(p, "ana_state") != "inaccessible"
			}
			if path.Dir(own) == dir && !isUsable(own) && !slices.ContainsFunc(paths, isUsable) {
				stranded = read(own, "nsid")
			}
		}
		f := found("nvme", "%s of %s at %s is %s", path.Base(dir), read(dir, "subsysnqn"), read(dir, "address"), state)
		switch timeout, delay := read(dir, "ctrl_loss_tmo"), read(dir, "reconnect_delay"); {
		case state != "live":
			f = f.but(Failed, "start the gateway at that address, or see its log and dmesg")
		case read("module/nvme_core/parameters/multipath") != "Y":
			f = f.but(Warning, "without the kernel's NVMe multipath, a failover fails IO: boot with nvme_core.multipath=Y")
		case stranded != "":
			f = f.but(Failed, "namespace "+stranded+" has no usable path: connect to the gateway that has its volume open, or close it there")
		case timeout != "off":
			f = f.but(Warning, "its IO fails after an outage of "+timeout+" s: connect with --ctrl-loss-tmo=-1")
		case delay != "1":
			f = f.but(Warning, "each restart of the gateway pauses its IO for "+delay+" s: connect with --reconnect-delay=1")
		}
		r = append(r, f)
	}
	return r
}

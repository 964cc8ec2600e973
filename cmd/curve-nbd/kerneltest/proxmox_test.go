package kerneltest

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// testProxmox runs the tests of the storage plugin with the devices that it maps.
func testProxmox(t *testing.T) {
	g := startGateway(t)
	g.ok("key", "export", filepath.Join(g.dir, "key"))
	startUdev(t)
	must(t, "ln", "-s", os.Getenv("CURVE_NBD"), g.dir) // Taint mode refuses /tmp in PATH.
	path := "PATH=" + g.dir + ":" + os.Getenv("PATH")
	perl := exec.CommandContext(t.Context(), "env", path, "CURVE_CONTROL="+g.control, "perl", "-T", "-Iproxmox", "-Iproxmox/t/lib", "proxmox/t/plugin.t")
	if out, err := perl.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

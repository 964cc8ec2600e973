package doctor

import (
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
)

func TestNVMeControllersThatWouldFailOrPauseGetACure(t *testing.T) {
	const dir, multipath = "class/nvme/nvme0/", "module/nvme_core/parameters/multipath"
	for _, tc := range [][3]string{
		{dir + "state", "live", "is live: ]"},
		{dir + "model", "another disk", "[]"},
		{dir + "state", "connecting", "start the gateway"},
		{dir + "ctrl_loss_tmo", "600", "--ctrl-loss-tmo=-1"},
		{dir + "reconnect_delay", "10", "--reconnect-delay=1"},
		{dir + "nvme0c0n1/ana_state", "inaccessible", "no usable path"},
		{multipath, "N", "nvme_core.multipath=Y"},
	} {
		sys := fstest.MapFS{}
		for _, f := range [][3]string{{dir + "model", "curve-nbd   "}, {dir + "state", "live"}, {dir + "ctrl_loss_tmo", "off"}, {dir + "reconnect_delay", "1"}, {dir + "nvme0c0n1/nsid", "1"}, {multipath, "Y"}, tc} {
			sys[f[0]] = &fstest.MapFile{Data: []byte(f[1] + "\n")}
		}
		if got := fmt.Sprint(NVMeControllers(sys)); !strings.Contains(got, tc[2]) {
			t.Errorf("%q: got %s", tc, got)
		}
	}
}

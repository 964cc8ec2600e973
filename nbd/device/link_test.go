package device

import (
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/nbd/kernel"
)

func TestLinkNamesAreText(t *testing.T) {
	for volume, want := range map[string]string{
		"team/db.1-logs_x@monday": "team/db.1-logs_x@monday", "数据+1": "数据+1",
		"a b\n$%\\": `a\x20b\x0a\x24\x25\x5c`, "\u009b": `\xc2\x9b`,
	} {
		if got := LinkName(volume); got != want {
			t.Errorf("%q: %s, want %s", volume, got, want)
		}
	}
	long := strings.Repeat(" ", 4000)
	if len(backendID(long, true)) > kernel.MaxBackend || LinkName(long) == LinkName(long+"x") {
		t.Errorf("a long name is %s", LinkName(long))
	}
}

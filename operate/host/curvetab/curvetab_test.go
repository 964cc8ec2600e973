package curvetab

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
)

func TestTabIsReadAsALog(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"empty", "", ""},
		{"as Curve writes it", "# comment\n+\t/dev/nbd0\tcbd:pool//a_u_\tdefaults\n+\t/dev/nbd1\tcbd:pool//b_u_\ttry-netlink\n-\t/dev/nbd0\n",
			"# comment\n+\t/dev/nbd1\tcbd:pool//b_u_\ttry-netlink\n"},
		{"mapped again", "+ /dev/nbd0 a defaults\n- /dev/nbd0\n+ /dev/nbd0 b read-only\n", "+\t/dev/nbd0\tb\tread-only\n"},
		{"mounts are kept", "+ /dev/nbd0 a defaults /mnt rw,noatime\n", "+\t/dev/nbd0\ta\tdefaults\t/mnt rw,noatime\n"},
		{"no end of line", "+ /dev/nbd0 a defaults", "+\t/dev/nbd0\ta\tdefaults\n"},
	} {
		tab, err := parseTab(c.text)
		if err != nil || tab.String() != c.want {
			t.Errorf("%s: %q, %v; want %q", c.name, tab, err, c.want)
		}
	}
	for _, text := range []string{"nonsense", "+ /dev/nbd0", "-", "* /dev/nbd0 a defaults"} {
		if _, err := parseTab(text); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestTabEntriesBecomeRequests(t *testing.T) {
	for _, c := range []struct {
		line string
		want *controlpb.MapVolumeRequest
	}{
		{"+ /dev/nbd0 cbd:pool//team/db-1_user_ defaults", &controlpb.MapVolumeRequest{Volume: "team/db-1", Device: "/dev/nbd0", OrAny: true, Image: "cbd:pool//team/db-1_user_"}},
		{"+ /dev/nbd0 a read-only,block-size=512,connections=4,timeout=7s,reattach-timeout=60,no-exclusive",
			&controlpb.MapVolumeRequest{Volume: "a", Device: "/dev/nbd0", ReadOnly: true, BlockBytes: 512, Connections: 4, TimeoutNs: 7e9, ReattachTimeoutNs: 60e9, Shared: true, OrAny: true}},
		{"+ /dev/nbd0 a nbds_max=8,max_part=4,device=/dev/nbd2,try-netlink,nebd-conf=/x",
			&controlpb.MapVolumeRequest{Volume: "a", Device: "/dev/nbd2", NbdsMax: "8", MaxPart: "4"}},
	} {
		tab, err := parseTab(c.line)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := tab.Entries()[0].Request(false); err != nil || !proto.Equal(got, c.want) {
			t.Errorf("%s: %+v, %v; want %+v", c.line, got, err, c.want)
		}
	}
	for _, options := range []string{"nonsense", "timeout=soon", "connections=many"} {
		if _, err := (Entry{Device: "/dev/nbd0", Image: "a", options: options}).Request(false); !errors.Is(err, backend.ErrInvalid) {
			t.Errorf("%s: %v", options, err)
		}
	}
}

func TestOptionsShowNoExclusive(t *testing.T) {
	if got := Options(api.DeviceOf(&controlpb.Device{Shared: true})); !strings.HasPrefix(got, "no-exclusive") {
		t.Errorf("the options are %q", got)
	}
}

// What list-mapped shows as options, the table reads.
func TestMappedDevicesCanBeWrittenToTheTab(t *testing.T) {
	for _, blockSize := range []int64{512, 4096} {
		asked := &controlpb.MapVolumeRequest{
			Volume: "a/b", Device: "/dev/nbd3", ReadOnly: true, BlockBytes: blockSize, Connections: 2, TimeoutNs: 9e9, ReattachTimeoutNs: 3600e9,
			Shared: true, TryIoctl: true, OrAny: true,
		}
		d := &controlpb.Device{Path: "/dev/nbd3", Volume: "a/b", ReadOnly: true, BlockBytes: blockSize, Connections: 2, TimeoutNs: 9e9, ReattachTimeoutNs: 3600e9}
		tab := &Table{lines: []Entry{EntryOf(d, asked)}}
		again, err := parseTab(tab.String())
		if err != nil {
			t.Fatal(err)
		}
		if got, err := again.Entries()[0].Request(false); err != nil || !proto.Equal(got, asked) {
			t.Errorf("%q becomes %+v, %v", tab, got, err)
		}
	}
}

func TestTabIsEditedByOneAtATime(t *testing.T) {
	path := filepath.Join(t.TempDir(), "etc", "curvetab")
	var editing sync.WaitGroup
	for i := range 20 {
		editing.Go(func() {
			err := Edit(path, func(tab *Table) {
				tab.lines = append(tab.lines, EntryOf(&controlpb.Device{Path: "/dev/nbd" + string(rune('a'+i)), Volume: "v"}, &controlpb.MapVolumeRequest{}))
			})
			if err != nil {
				t.Error(err)
			}
		})
	}
	editing.Wait()
	tab, err := Read(path)
	if err != nil || len(tab.Entries()) != 20 {
		t.Errorf("%d of 20 entries, %v", len(tab.Entries()), err)
	}
	if err := os.Truncate(path, maxTabBytes+1); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(path); !errors.Is(err, backend.ErrInvalid) {
		t.Errorf("a table of a megabyte: %v", err)
	}
}

func TestVolumeNamesInCurvesSpelling(t *testing.T) {
	for text, want := range map[string]string{
		"pg-data": "pg-data", "team/a_b": "team/a_b", "cbd:pool//pg-data_user_": "pg-data", "cbd:pool1//dir/a_b_user_": "dir/a_b",
		"cbd:pool//a_u_:/etc/curve/client.conf": "a", "cbd:pool//a": "", "cbd:a_u_": "", "cbd:pool//_u_": "", "cbd:pool//a__": "",
	} {
		name, err := ParseImage(text)
		got := name.Volume
		if want == "" && !errors.Is(err, plain.ErrUsage) || want != "" && (err != nil || got != want) {
			t.Errorf("%q: %q, %v; want %q", text, got, err, want)
		}
	}
}

func FuzzTab(f *testing.F) {
	f.Add("+\t/dev/nbd0\tcbd:pool//a_u_\tdefaults\n-\t/dev/nbd0\n# x\n\n")
	f.Fuzz(func(t *testing.T, text string) {
		tab, err := parseTab(text)
		if err != nil {
			return
		}
		again, err := parseTab(tab.String())
		if err != nil || again.String() != tab.String() {
			t.Fatalf("%q is written as %q and read as %q, %v", text, tab, again, err)
		}
		for _, e := range tab.Entries() {
			_, _ = e.Request(false)
		}
	})
}

func TestImageNamesHaveUserAndCluster(t *testing.T) {
	for text, want := range map[string]Image{
		"cbd:p//d/a_b_alice_":       {pool: "p", Volume: "d/a_b", User: "alice"},
		"cbd:p//a:b @+_u_:/etc/c_":  {pool: "p", Volume: "a:b @+", User: "u", Conf: "/etc/c_"},
		"not-cbd:p//a_u_:/etc/conf": {Volume: "not-cbd:p//a_u_:/etc/conf"},
	} {
		if got, err := ParseImage(text); err != nil || got != want || got.String() != text {
			t.Errorf("%s: %#v, %v", text, got, err)
		}
	}
}

func TestTabKeepsAnyName(t *testing.T) {
	for _, image := range []string{"a b", "a\n+ /dev/nbd1 b defaults", `a\x20b`, "cbd:p//a\t\x1b\u00a0#_u_:/my conf"} {
		text := (&Table{lines: []Entry{{Device: "/dev/nbd0", Image: image, options: "defaults"}}}).String()
		tab, err := parseTab(text)
		if err != nil || len(tab.lines) != 1 || tab.lines[0].Image != image || plain.Lines(text) != text {
			t.Errorf("%q is written as %q, and read as %+v, %v", image, text, tab, err)
		}
	}
}

func TestTabAsCurveWritesIt(t *testing.T) {
	tab, err := parseTab("+\t/dev/nbd0\tcbd:pool//a b_u_\ttry-netlink,timeout=7200\t/mnt\t-t ext4 -o noatime\n")
	if err != nil {
		t.Fatal(err)
	}
	e := tab.Entries()[0]
	if req, err := e.Request(true); err != nil || req.Volume != "a b" || req.TimeoutNs != 0 || req.ReattachTimeoutNs != int64(2*time.Hour) {
		t.Errorf("on CurveBS: %v, %v", req, err)
	}
	if req, err := e.Request(false); err != nil || req.TimeoutNs != int64(2*time.Hour) || req.ReattachTimeoutNs != 0 {
		t.Errorf("on our own store: %v, %v", req, err)
	}
	tab.Put(Entry{Device: "/dev/nbd3", Image: e.Image, options: "defaults"}, func(old Entry) bool { return old.Image == e.Image })
	if got := tab.Entries(); len(got) != 1 || got[0].Device != "/dev/nbd3" || got[0].behind != e.behind {
		t.Errorf("a volume that is mapped again must have one line, with its mount point: %+v", got)
	}
}

func TestMountColumn(t *testing.T) {
	for behind, want := range map[string][]string{
		"": nil, "# note": nil, "none": nil,
		`/my\x20disk # note`:      {"DEV", "/my disk"},
		"/mnt rw,noatime":         {"-o", "rw,noatime", "DEV", "/mnt"},
		"/mnt -t ext4 -o noatime": {"-t", "ext4", "-o", "noatime", "DEV", "/mnt"},
	} {
		if got := (Entry{behind: behind}).mountArguments("DEV"); !slices.Equal(got, want) {
			t.Errorf("%q: mount %q, want %q", behind, got, want)
		}
	}
}

func TestMountPointInQuotesKeepsItsSpaces(t *testing.T) {
	const line = "+\t/dev/nbd0\tv\tro\t\"/my  disk\" noatime # a note\n"
	table, err := parseTab(line)
	if args := strings.Join(table.Entries()[0].mountArguments("d"), "|"); err != nil || table.String() != line || args != "-o|noatime|d|/my  disk" {
		t.Errorf("%q, %q, %v", table, args, err)
	}
}

func TestPutLeavesOtherVolumesAndTheOrderOfMounts(t *testing.T) {
	tab, _ := parseTab("+ /dev/nbd1 outer defaults /srv\n+ /dev/nbd0 inner defaults /srv/inner\n")
	tab.Put(Entry{Device: "/dev/nbd0", Image: "outer", options: "ro"}, func(e Entry) bool { return e.Image == "outer" })
	tab.Put(Entry{Device: "/dev/nbd5", Image: "outer", options: "ro"}, func(e Entry) bool { return e.Image == "outer" })
	if want := "+\tany\touter\tro\t/srv\n+\t/dev/nbd0\tinner\tdefaults\t/srv/inner\n"; tab.String() != want {
		t.Errorf("the table is %q", tab)
	}
	if req, err := tab.Entries()[0].Request(false); err != nil || req.Device != "" {
		t.Errorf("%v, %v", req, err)
	}
}

func TestMinusAnyCancelsOnlyItsVolume(t *testing.T) {
	table, err := parseTab("+ any ledger defaults\n+ any web defaults\n- any web defaults\n- any\n")
	if left := table.Entries(); len(left) != 1 || left[0].Image != "ledger" || err == nil {
		t.Errorf("%v are left, and the line without a volume gives %v", left, err)
	}
}

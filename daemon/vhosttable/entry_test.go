package vhosttable

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"
)

func FuzzRecordThatDecodesIsStoredAgainUnchanged(f *testing.F) {
	f.Add([]byte(`{"format":1,"volume":"vms/root","id":7,"path":"/run/a","group":"kvm","read_only":true,"block_size":4096,"serial":"s"}`))
	f.Add([]byte(`{"format":2,"volume":"v"}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		e, err := decode(data)
		if err != nil {
			return
		}
		data, _ = json.Marshal(e)
		if again, err := decode(data); len(data) <= maxEntry && (err != nil || again != e) || e.Format != format {
			t.Errorf("%+v has become %+v, %v", e, again, err)
		}
	})
}

func FuzzEachVolumeHasAPathOfItsOwnInTheDirectory(f *testing.F) {
	long := strings.Repeat("x", 200)
	f.Add("a/b", "a_b")
	f.Add("../../etc/passwd", "a,b\n")
	f.Add(long+"1", long+"2")
	f.Fuzz(func(t *testing.T, one, other string) {
		const dir = "/run/curve-nbd/control.sock.vhost"
		path := entry{Volume: one}.pathIn(dir)
		if filepath.Dir(path) != dir || len(path) > maxPath || strings.ContainsAny(path, ", \n") || one != other && path == (entry{Volume: other}).pathIn(dir) {
			t.Errorf("the path is %q", path)
		}
	})
}

package daemon

import (
	"net"
	"testing"
)

func TestOnlyAnAbandonedSocketIsACrash(t *testing.T) {
	t.Chdir(t.TempDir()) // The path of a socket must be short.
	if e := crashEvent("control"); e != nil {
		t.Errorf("without a socket: %+v", e)
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: "control"})
	if err != nil {
		t.Fatal(err)
	}
	if e := crashEvent("control"); e != nil {
		t.Errorf("while a gateway listens: %+v", e)
	}
	l.SetUnlinkOnClose(false)
	l.Close()
	if e := crashEvent("control"); e == nil || e.Action != "gateway crashed" {
		t.Errorf("after a crash: %+v", e)
	}
}

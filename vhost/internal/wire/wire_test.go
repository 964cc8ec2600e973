package wire

import (
	"bytes"
	"net"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func FuzzMessageThatIsReadEncodesToTheSameBytes(f *testing.F) {
	f.Add(Message{Kind: SetFeatures, Flags: FlagNeedReply, Body: Body(uint64(FeatureVersion1))}.Encode())
	f.Add(Body(GetFeatures, uint32(version), uint32(1<<32-1)))
	f.Add([]byte{1, 0, 0})
	f.Fuzz(func(t *testing.T, input []byte) {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		_, _ = unix.Write(pair[1], input[:min(len(input), 2*MaxBody)])
		_ = unix.Close(pair[1])
		file := os.NewFile(uintptr(pair[0]), "pair")
		defer file.Close()
		conn, err := net.FileConn(file)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if m, err := Read(conn.(*net.UnixConn)); len(m.Body) > MaxBody || err == nil && !bytes.HasPrefix(input, m.Encode()) {
			t.Errorf("got %+v, %v", m, err)
		}
	})
}

//go:build !quick

package main

import (
	"bytes"
	"io"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func TestDelayHitsAnOpenConnectionInBothDirections(t *testing.T) {
	if os.Getenv("BENCH_TEST_CHILD") == "" { // isolate replaces its process
		child := exec.Command(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
		child.Env = append(os.Environ(), "BENCH_TEST_CHILD=1")
		if out, err := child.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		} else if bytes.Contains(out, []byte("--- SKIP")) {
			need.Missing(t, "needs a network namespace, ip and /dev/net/tun")
		}
		return
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(isolate())
	if _, err := os.Stat("/dev/net/tun"); err != nil || !isolated() {
		t.Skip("this test needs root, ip and /dev/net/tun")
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	client, err := net.Dial("tcp", listener.Addr().String())
	must(err)
	server, err := listener.Accept()
	must(err)
	go func() { _, _ = io.Copy(server, server) }()
	must(client.SetDeadline(time.Now().Add(time.Minute)))
	roundTrip := func() time.Duration {
		began, message := time.Now(), make([]byte, 4096)
		_, err := client.Write(message)
		must(err)
		_, err = io.ReadFull(client, message)
		must(err)
		return time.Since(began)
	}
	const delay = 50 * time.Millisecond
	for range 2 {
		roundTrip()
		must(withDelay(delay, "", func() error {
			if took := roundTrip(); took < 2*delay {
				t.Errorf("a round trip took %v with a delay of %v each way", took, delay)
			}
			return nil
		}))
	}
}

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Rows with delay show what a network between the machines costs. The benchmark runs in a network namespace of its own,
// in which a routing rule sends every packet for 127.0.0.0/24 through a TUN device. This process writes each packet back
// after the delay. So all systems get the same network, with TCP's windows, and the kernel needs no netem. Unix sockets,
// as between fio and the gateway on one machine, are not delayed.

const (
	oneWayDelay = 500 * time.Microsecond
	// isolatedVariable has the network namespace that the benchmark has made for itself.
	isolatedVariable = "BENCH_NETWORK"
	delayDevice      = "delay0"
	maxPacket        = 65535
)

func network() string {
	name, _ := os.Readlink("/proc/thread-self/ns/net")
	return name
}

func isolated() bool { return network() != "" && os.Getenv(isolatedVariable) == network() }

// isolate executes the program anew in a network namespace. It does nothing without the right to, or if a peer is
// outside.
func isolate() error {
	if isolated() {

		return ip("link set lo up", "rule add pref 20 lookup local", "rule del pref 0")
	}
	runtime.LockOSThread() // only this thread moves, and exec ends the others
	defer runtime.UnlockOSThread()
	if _, err := exec.LookPath("ip"); err != nil || os.Getenv("CURVEBS_MDS") != "" || unix.Unshare(unix.CLONE_NEWNET) != nil {
		return nil
	}
	if err := os.Setenv(isolatedVariable, network()); err != nil {
		return err
	}
	return syscall.Exec("/proc/self/exe", os.Args, os.Environ())
}

func ip(commands ...string) error {
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.Join(commands, "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %q: %w: %s", commands, err, out)
	}
	return nil
}

// withDelay delays all packets while do runs, and gives new connections a congestion control, "" for the machine's. The
// process must be isolated. Connections should begin inside do: BBR sizes its window by the shortest round trip of the last
// ten seconds, so one that has known the network without the delay starves.
func withDelay(delay time.Duration, algorithm string, do func() error) error {
	tun, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return fmt.Errorf("open /dev/net/tun: %w", err)
	}
	defer unix.Close(tun)
	if err := setUpDevice(tun, algorithm); err != nil {
		return err
	}
	if err := ip("rule add pref 9 from "+nearHost+" lookup local", "rule add pref 10 iif lo lookup 10"); err != nil {
		return err
	}
	var over atomic.Bool
	ended := make(chan error)
	go func() { ended <- returnPackets(tun, delay, &over) }()
	err = errors.Join(do(), ip("rule del pref 10", "rule del pref 9"))
	over.Store(true)
	return errors.Join(err, <-ended)
}

func setUpDevice(tun int, algorithm string) error {
	request, err := unix.NewIfreq(delayDevice)
	if err != nil {
		return err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(tun, unix.TUNSETIFF, request); err != nil {
		return fmt.Errorf("create a TUN device: %w", err)
	}
	for name, value := range map[string]string{"all/route_localnet": "1", "all/accept_local": "1", "all/rp_filter": "0", delayDevice + "/rp_filter": "0"} {
		if err := os.WriteFile("/proc/sys/net/ipv4/conf/"+name, []byte(value), 0); err != nil {
			return err
		}
	}
	route := "route add 127.0.0.0/24 dev " + delayDevice + " src 127.0.0.1 table 10"
	if algorithm != "" {
		route += " congctl " + algorithm
	}
	return ip(fmt.Sprintf("link set %s mtu %d txqueuelen 10000 up", delayDevice, maxPacket), route)
}

// returnPackets writes each packet back to the device after the delay, until over is set and none waits. It sleeps in
// ppoll, because Go's timers have steps of a millisecond.
func returnPackets(tun int, delay time.Duration, over *atomic.Bool) error {
	type packet struct {
		data []byte
		due  time.Time
	}
	var waiting []packet
	var free [][]byte
	for !over.Load() || len(waiting) > 0 {
		pause := 10 * time.Millisecond
		if len(waiting) > 0 {
			pause = time.Until(waiting[0].due)
		}
		if pause <= 0 {
			if _, err := unix.Write(tun, waiting[0].data); err != nil {
				return fmt.Errorf("return a packet: %w", err)
			}
			free, waiting = append(free, waiting[0].data), waiting[1:]
			continue
		}
		if ready, _ := unix.Ppoll([]unix.PollFd{{Fd: int32(tun), Events: unix.POLLIN}}, new(unix.NsecToTimespec(int64(pause))), nil); ready <= 0 {
			continue
		}
		if len(free) == 0 {
			free = append(free, make([]byte, maxPacket))
		}
		buf := free[len(free)-1][:maxPacket]
		n, err := unix.Read(tun, buf)
		if err != nil {
			return fmt.Errorf("take a packet: %w", err)
		}
		free, waiting = free[:len(free)-1], append(waiting, packet{buf[:n], time.Now().Add(delay)})
	}
	return nil
}

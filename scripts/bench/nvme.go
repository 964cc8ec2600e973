package main

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/nvme/nvmetest"
	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// The set "nvme" compares our three front ends for TCP, each on a gateway of its own. The set "nvme-idle" measures
// what idle controllers cost.

const benchNQN, benchIQN = "nqn.2026-12.io.curve:bench", "iqn.2026-12.io.curve:bench"

// tcpFront is a front end for TCP, with the name of its target if it needs one.
type tcpFront struct {
	name, target string
	dial         func(string) (lightClient, error)
}

var (
	nvmeFront  = tcpFront{"NVMe", benchNQN, dialNVMe}
	iscsiFront = tcpFront{"iSCSI", benchIQN, dialISCSI}
)

func (f tcpFront) flag(name string) string { return "--" + strings.ToLower(f.name) + "-" + name }

func nvmeServers(c config) (all []*server, _ error) {
	for _, front := range []tcpFront{nvmeFront, {"NBD", "", dialNBD}, iscsiFront} {
		s, err := front.server("file", c)
		if err != nil {
			return nil, err
		}
		all = append(all, s)
	}
	return all, nil
}

// server returns our gateway of a set, with this front end on a free port.
func (f tcpFront) server(set string, c config) (*server, error) {
	portal, err := freeAddress()
	if err != nil {
		return nil, err
	}
	own := c
	own.label += "-" + f.name
	servers, err := serversOf(set, own)
	if err != nil {
		return nil, err
	}
	s := servers[0]
	s.name, s.portal, s.dial = "curve-nbd "+f.name+c.label, portal, f.dial
	s.argv = append(s.argv, f.flag("listen"), "tcp:"+s.portal)
	if f.target != "" {
		s.setup = append(s.setup, targetCommands(c, f.target, s.export)...)
	}
	return s, nil
}

func freeAddress() (string, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}

func targetCommands(c config, target, volume string) [][]string {
	return [][]string{{c.bin, "target", "create", target}, {c.bin, "lun", "add", target, volume}, {c.bin, "acl", "add", target, "any"}}
}

// runLight keeps one connection at the depth of a load.
func (s *server) runLight(l vhosttest.Load) (perSecond float64, _ error) {
	client, err := s.dial(s.portal)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	if err := doBlock(client, false); err != nil { // the unit may still be opening
		return 0, err
	}
	memory := make([]byte, l.Depth*l.Size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(memory)
	offsets, repeats := make([]int64, l.Depth), make([]int, l.Depth)
	send := func(id int) { client.add(id, l.Write, offsets[id], memory[id*l.Size:][:l.Size]) }
	add := func(id int) {
		offsets[id], repeats[id] = int64(rand.IntN(l.Span/l.Size)*l.Size), 0
		send(id)
	}
	for id := range l.Depth {
		add(id)
	}
	began, done := time.Now(), 0
	for open := l.Depth; open > 0; {
		if id, err := client.await(); errors.Is(err, errRepeat) && repeats[id] < maxRepeats {
			repeats[id]++
			send(id)
		} else if err != nil {
			return 0, err
		} else {
			done++
			if time.Since(began) < l.For {
				add(id)
			} else {
				open--
			}
		}
	}
	return float64(done) / time.Since(began).Seconds(), nil
}

// runIdleControllers connects hosts to volumes of their own, at the gateway of a set. Each sends a Keep Alive as often as
// Linux does by default.
func runIdleControllers(set string, c config) error {
	const keepAliveTimeout = 5 * time.Second
	c.label = "-idle"
	s, err := nvmeFront.server(set, c)
	if err != nil {
		return err
	}
	defer s.stop()
	for i := range idleGuests {
		volume := fmt.Sprint("idle", i)
		s.setup = append(append(s.setup, []string{c.bin, "volume", "create", volume, "--size", "1G"}), targetCommands(c, fmt.Sprint(benchNQN, i), volume)...)
	}
	if err := s.start(); err != nil {
		return err
	}
	failed := make(chan error, idleGuests)
	for i := range idleGuests {
		host := nvmetest.Host{Address: s.portal, Subsystem: fmt.Sprint(benchNQN, i), KeepAliveMillis: uint32(keepAliveTimeout.Milliseconds())}
		controller, err := host.Attach(idleQueues)
		if err != nil {
			return err
		}
		defer controller.Close()
		go func() {
			for time.Sleep(rand.N(keepAliveTimeout / 2)); err == nil; time.Sleep(keepAliveTimeout / 2) {
				_, err = controller.Queues[0].Do(nvmetest.KeepAlive)
			}
			failed <- err
		}()
	}
	time.Sleep(idleAfter)
	before, beforeErr := s.cpuTimes()
	select {
	case err = <-failed:
	case <-time.After(idleFor):
	}
	after, afterErr := s.cpuTimes()
	if err = cmp.Or(err, beforeErr, afterErr); err == nil {
		fmt.Printf("\n%s: %d idle controllers with %d IO queues each: %.2f %% of a core\n", set, idleGuests, idleQueues, 100*(after[0]-before[0]).Seconds()/idleFor.Seconds())
	}
	return err
}

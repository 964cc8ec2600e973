package main

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/vhost/vhosttest"
)

// The sets "vhost" and "vhost-cluster" compare our vhost-user front end with qemu-storage-daemon, which stands for the
// block layer of a virtual machine. One client in this process drives all of them, as a guest's driver would. Each
// export is filled by fio beforehand, through another interface.

var vhostWorkloads = []workload{
	{"4k randread QD1", "randread", "4k", 1, 1, ""},
	{"4k randread QD32", "randread", "4k", 32, 1, ""},
	{"1M randread QD8", "randread", "1M", 8, 1, ""},
	{"4k randwrite QD1", "randwrite", "4k", 1, 1, ""},
	{"4k randwrite QD32", "randwrite", "4k", 32, 1, ""},
	{"1M randwrite QD8", "randwrite", "1M", 8, 1, ""},
}

// vhostServers returns our front end, and qemu-storage-daemon in front of our NBD server and of a peer.
func vhostServers(set string, c config, ours func(flags ...string) *server) (_ []*server, err error) {
	own, peer := ours("--data-dir", "{dir}"), cephServer(c)
	if set == "vhost-cluster" {
		if own, _, err = startCluster(c, ours); err != nil {
			return nil, err
		}
		peer.behindQEMU("QEMU, Ceph RBD", "rbd,pool=rbd,image=bench,cache.direct=on")
	} else {
		file := filepath.Join(c.dir, "raw.img")
		peer = &server{socket: file + ".sock", files: []string{file}, size: own.size}
		peer.argv = []string{"nbdkit", "-f", "-U", peer.socket, "file", file} // only for fio
		peer.behindQEMU("QEMU, raw file", "file,aio=io_uring,filename="+file)
	}
	own.vhost = own.socket + ".vhost"
	own.setup = append(own.setup, []string{c.bin, "vhost", "add", own.export, "--socket", own.vhost},
		[]string{c.bin, "volume", "create", "second", "--size", fmt.Sprint(own.size)})
	viaNBD := &server{socket: own.socket, export: "second", shares: own}
	viaNBD.behindQEMU("QEMU, our NBD", "nbd,export=second,server.type=unix,server.path="+own.socket)
	return []*server{own, viaNBD, peer}, nil
}

func (s *server) behindQEMU(name, blockdev string) {
	s.name, s.vhost = name, s.socket+".qemu"
	s.front = exec.Command("qemu-storage-daemon", "--object", "iothread,id=t", "--blockdev", blockdev+",node-name=d",
		"--export", "vhost-user-blk,id=e,node-name=d,writable=on,iothread=t,addr.type=unix,addr.path="+s.vhost)
}

// startFront starts qemu-storage-daemon, if the server has one that does not run yet.
func (s *server) startFront() error {
	if s.front == nil || s.front.Process != nil {
		return nil
	}
	s.front.Env, s.front.Stderr, s.front.SysProcAttr = append(os.Environ(), s.env...), os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	err := s.front.Start()
	if err != nil {
		return err
	}
	s.others = append(s.others, process{"qemu-storage-daemon", s.front.Process.Pid})
	if s.shares != nil {
		s.others = slices.Concat(s.others, []process{{s.shares.name, s.shares.cmd.Process.Pid}}, s.shares.others)
	}
	for range 500 {
		if _, err = os.Stat(s.vhost); err == nil {
			break
		}
		time.Sleep(20 * time.Millisecond)
	}
	return err
}

// guest runs a workload through the vhost-user socket, or through the portal.
func (s *server) guest(w workload, runtime time.Duration, sizeMiB int) (r result, err error) {
	if err := s.startFront(); err != nil {
		return r, err
	}
	load := vhosttest.Load{Write: strings.Contains(w.rw, "write"), Size: map[string]int{"4k": 4 << 10, "1M": 1 << 20}[w.bs], Span: sizeMiB << 20, Depth: w.depth, For: runtime}
	syscall.Sync()
	before, err := s.cpuTimes()
	if err != nil {
		return r, err
	}
	if s.around != nil {
		err = s.around(w, func() (err error) {
			r.IOPS, err = s.runLight(load)
			return err
		})
	} else if s.portal != "" {
		r.IOPS, err = s.runLight(load)
	} else {
		r.IOPS, err = runGuest(s.vhost, w.numJobs, load)
	}
	if err != nil {
		return r, err
	}
	after, err := s.cpuTimes()
	for i := range after {
		one := float64((after[i] - before[i]).Microseconds()) / r.IOPS / runtime.Seconds()
		r.CPUMicros += one
		if len(after) > 1 {
			r.ByProcess = append(r.ByProcess, one)
		}
	}
	r.MiBps = r.IOPS * float64(load.Size) / (1 << 20)
	return r, err
}

// runGuest connects a guest, puts the load on each of its queues, and returns their requests per second.
func runGuest(socket string, queues int, load vhosttest.Load) (perSecond float64, _ error) {
	g, err := vhosttest.NewGuest(vhosttest.Options{Queues: queues, Data: max(queues*load.Depth*load.Size, 1<<20)})
	if err != nil {
		return 0, err
	}
	defer g.Close()
	_, _ = rand.NewChaCha8([32]byte{}).Read(g.Memory[g.DataAt:])
	if err := g.Connect(socket); err != nil {
		return 0, err
	}
	rates, errs := make([]float64, queues), make([]error, queues)
	var running sync.WaitGroup
	for i, q := range g.Queues {
		running.Go(func() { rates[i], errs[i] = q.Run(load) })
	}
	running.Wait()
	for _, rate := range rates {
		perSecond += rate
	}
	return perSecond, cmp.Or(errors.Join(errs...), g.Stop())
}

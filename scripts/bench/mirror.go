package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

// The set "mirror" sends a volume from one cluster of three replicas to another, over TLS. Its peer is `rbd export-diff | rbd
// import-diff` between two images of one Ceph cluster in secure mode, with the same changes. The cost of distance is measured
// between two data directories, because the delay holds up all TCP on the machine, and so would delay raft too.

const siteDelay = 25 * time.Millisecond

// mirrorBench has two sites. After an error, its steps do nothing.
type mirrorBench struct {
	config
	from, to *server
	uri      string
	err      error
}

func runMirror(c config) error {
	if !c.given["size"] {
		c.sizeMiB = 4096
	}
	filter, err := regexp.Compile(c.workload)
	for _, part := range []struct {
		name, store string
		run         func(*mirrorBench)
	}{{"distance", "file", (*mirrorBench).distance}, {"changes", "cluster", (*mirrorBench).changes}, {"idle", "file", (*mirrorBench).idle}, {"idle", "cluster", (*mirrorBench).idle}} {
		if err == nil && filter.MatchString(part.name+", "+part.store) {
			fmt.Printf("\nmirror, %s, %s:\n", part.name, part.store)
			err = withSites(c, part.store, part.run)
		}
	}
	return err
}

func withSites(c config, store string, run func(*mirrorBench)) (err error) {
	if c.dir, err = os.MkdirTemp(c.dir, ""); err != nil {
		return err
	}
	defer os.RemoveAll(c.dir)
	const address = "127.0.0.1:25809"
	b := &mirrorBench{config: c, uri: "nbds://" + address + "/?tls-certificates=" + c.dir + "/client"}
	for i, s := range []**server{&b.from, &b.to} {
		c.label = fmt.Sprint(i)
		all, err := serversOf(store, c)
		if err != nil {
			return err
		}
		*s = all[0]
		if s == &b.to {
			b.to.argv, b.to.setup = append(b.to.argv, "--nbd-listen", "tcp:"+address, "--nbd-tls", "on"), b.to.evenLeaders
		}
		defer all[0].stop()
		b.err = cmp.Or(b.err, all[0].start())
	}
	b.do(b.to, "cert client site --to "+c.dir+"/client", "volume allow bench --client site --create")
	run(b)
	return b.err
}

// do runs commands at a site, and returns how many seconds they took.
func (b *mirrorBench) do(at *server, lines ...string) float64 {
	began := time.Now()
	for _, line := range lines {
		if argv := append([]string{b.bin}, strings.Fields(line)...); at.startCeph != nil && b.err == nil {
			b.err = at.command("bash", "-o", "pipefail", "-c", line)
		} else if b.err == nil {
			b.err = at.command(argv...)
		}
	}
	return time.Since(began).Seconds()
}

// write has fio write to the first site or to Ceph.
func (b *mirrorBench) write(at *server, job string) {
	engine := "--ioengine=nbd --uri=" + at.uri()
	if at.startCeph != nil {
		engine = "--ioengine=rbd --pool=rbd --rbdname=bench"
	}
	if b.err == nil {
		b.err = at.command(strings.Fields(fmt.Sprintf("fio --name=write --iodepth=16 --end_fsync=1 --size=%dM %s %s", b.sizeMiB, engine, job))...)
	}
	syscall.Sync()
}

func (b *mirrorBench) firstCopy() float64 {
	return b.do(b.from, "volume mirror set bench --every 720h --to "+b.uri, "volume mirror sync bench")
}

func (b *mirrorBench) printMemory() {
	for _, s := range []*server{b.from, b.to} {
		if p, err := procfs.NewProc(s.cmd.Process.Pid); err == nil {
			status, _ := p.NewStatus()
			fmt.Printf("  %s: at most %d MiB of memory\n", s.name, status.VmHWM>>20)
		}
	}
}

func printSpread(what string, values []float64) {
	slices.Sort(values)
	fmt.Printf("  %s: %.2f [%.2f to %.2f]\n", what, values[len(values)/2], values[0], values[len(values)-1])
}

// inTurn runs two things in each round, with another one first, and prints their seconds and their ratio.
func (b *mirrorBench) inTurn(names [2]string, run func(round, which int) float64) {
	var times [2][]float64
	var ratios []float64
	for round := range b.rounds {
		for _, which := range []int{round % 2, 1 - round%2} {
			times[which] = append(times[which], run(round, which))
		}
		ratios = append(ratios, times[0][round]/times[1][round])
	}
	if b.err != nil {
		return
	}
	printSpread("seconds, "+names[0], times[0])
	printSpread("seconds, "+names[1], times[1])
	printSpread("the first divided by the second", ratios)
	b.printMemory()
}

// distance sends the packets of both runs through the TUN device, whose own cost is no part of a network's delay.
func (b *mirrorBench) distance() {
	if !isolated() {
		b.err = errors.New("the delay needs root and ip")
	}
	b.write(b.from, "--rw=write --bs=1M")
	b.inTurn([2]string{"first copy with 25 ms each way", "without delay"}, func(_, which int) (took float64) {
		if b.err == nil {
			b.err = withDelay(siteDelay*time.Duration(1-which), "", func() error { took = b.firstCopy(); return b.err })
		}
		b.do(b.from, "volume mirror rm bench")
		b.do(b.to, "volume mirror rm bench", "volume rm bench --purge")
		syscall.Sync()
		return took
	})
}

func (b *mirrorBench) changes() {
	c := b.config
	c.sizeMiB *= 2 // room for two images
	peer := cephServer(c)
	defer peer.stop()
	b.err = cmp.Or(b.err, peer.start())
	b.do(peer, fmt.Sprint("rbd resize bench --allow-shrink --size ", b.sizeMiB), fmt.Sprint("rbd create far --size ", b.sizeMiB))
	b.write(b.from, "--rw=write --bs=1M")
	b.write(peer, "--rw=write --bs=1M")
	fmt.Printf("  seconds of the first copy: %.1f, Ceph %.1f\n", b.firstCopy(), b.do(peer, "rbd snap create bench@0 && rbd export-diff bench@0 - | rbd import-diff - far"))
	blocks, seed := b.sizeMiB*256/100, rand.IntN(1<<20)
	var overheads []float64
	b.inTurn([2]string{"Ceph's round of 1 %", "ours"}, func(round, which int) float64 {
		job := fmt.Sprintf("--rw=randwrite --bs=4k --number_ios=%d --randrepeat=0 --randseed=%d", blocks, seed+round)
		b.write([]*server{peer, b.from}[which], job)
		if which == 0 {
			// Its time has neither the creation of the snapshot nor the removal of the old ones. Ours has both.
			b.do(peer, fmt.Sprintf("rbd snap create bench@%d", round+1))
			return b.do(peer, fmt.Sprintf("rbd export-diff --from-snap %d bench@%d - | rbd import-diff - far", round, round+1))
		}
		before := bytesToPort()
		took := b.do(b.from, "volume mirror sync bench")
		overheads = append(overheads, (bytesToPort()-before)/float64(blocks*4096))
		time.Sleep(10 * time.Second) // The layers of the old round are merged, which must not slow the peer.
		return took
	})
	printSpread("bytes of IP packets in both directions, for each changed byte", overheads)
}

// bytesToPort counts the traffic of the second site's listener, from the first call on. It is NaN without nft.
func bytesToPort() (total float64) {
	if !isolated() {
		return math.NaN()
	}
	_ = exec.Command("nft", "create table ip mirror; add chain ip mirror c { type filter hook input priority 0; }; "+
		"add rule ip mirror c tcp dport 25809 counter; add rule ip mirror c tcp sport 25809 counter").Run() // It fails if the table exists.
	out, err := exec.Command("nft", "list table ip mirror").Output()
	if err != nil {
		return math.NaN()
	}
	for _, m := range regexp.MustCompile(`bytes (\d+)`).FindAllStringSubmatch(string(out), -1) {
		n, _ := strconv.ParseFloat(m[1], 64)
		total += n
	}
	return total
}

// idle has a block in each chunk of 1 TiB, since an idle round looks at chunks and reads no data.
func (b *mirrorBench) idle() {
	b.sizeMiB = 1 << 20
	b.do(b.from, "volume resize bench 1T")
	b.write(b.from, "--rw=write:16380k --bs=4k --number_ios=65536")
	fmt.Printf("  seconds of the first copy: %.1f\n", b.firstCopy())
	syscall.Sync()
	var times []float64
	for range b.rounds {
		times = append(times, b.do(b.from, "volume mirror sync bench"))
	}
	printSpread("seconds of an idle round", times)
	b.printMemory()
}

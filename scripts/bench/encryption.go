package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"time"
)

// The set "encryption" has three volumes on one cluster of the set "near". fio compares an encrypted volume with a plain
// one. QEMU's block layer then compares it with QEMU's LUKS on a plain volume, so that both have the same client.

const (
	encryptedVolume, luksVolume = "encrypted", "luks"
	luksSecret                  = "secret,id=key,data=sesame"
)

func encryptionRows() (rows []lifeRow) {
	for _, size := range []struct{ blockKiB, depth int }{{4, 1}, {4, 32}, {1024, 16}} {
		name := fmt.Sprintf("%d KiB, depth %d", size.blockKiB, size.depth)
		cold := readLoad{blockKiB: size.blockKiB, depth: size.depth, random: size.blockKiB == 4, written: true}
		cached := cold
		cached.cached = true
		writes := map[bool]string{true: "--rw=randwrite", false: "--rw=write"}[cold.random]
		rows = append(rows,
			lifeRow{name: "cold reads, " + name, run: cold.run},
			lifeRow{name: "cached reads, " + name, run: cached.run},
			lifeRow{name: "writes, " + name, run: passes(fmt.Sprintf("%s --bs=%dk --iodepth=%d", writes, size.blockKiB, size.depth))})
	}
	return rows
}

func luksRows() (rows []lifeRow) {
	for _, size := range []struct{ blockKiB, depth, count int }{{4, 1, 4000}, {4, 32, 20_000}, {1024, 16, 500}} {
		for _, kind := range []string{"reads", "writes"} {
			rows = append(rows, lifeRow{
				name: fmt.Sprintf("QEMU: %s, %d KiB, depth %d", kind, size.blockKiB, size.depth),
				run:  qemuLoad{size.blockKiB, size.depth, size.count, kind == "writes"}.run,
			})
		}
	}
	return rows
}

// qemuLoad is a load of `qemu-img bench`, which makes count requests in one call.
type qemuLoad struct {
	blockKiB, depth, count int
	writes                 bool
}

var qemuTime = regexp.MustCompile(`Run completed in ([0-9.]+) seconds`)

func (s *subject) qemuImage(volume string) []string {
	driver := map[bool]string{true: "luks,key-secret=key", false: "raw"}[volume == luksVolume]
	return []string{"--object", luksSecret, "--image-opts", fmt.Sprintf("driver=%s,file.driver=nbd,file.path=%s,file.export=%s", driver, s.socket, volume)}
}

// run takes the time that qemu-img reports, which leaves out the derivation of the key. Small requests are scattered.
func (l qemuLoad) run(s *subject, volume string, length time.Duration) result {
	stepKiB := map[bool]int{true: 4 * 1031, false: l.blockKiB}[l.blockKiB == 4]
	args := append([]string{"bench", "-c", fmt.Sprint(l.count), "-d", fmt.Sprint(l.depth), "-s", fmt.Sprint(l.blockKiB, "k"), "-S", fmt.Sprint(stepKiB, "k")}, s.qemuImage(volume)...)
	if l.writes {
		args = append(args, "-w", "--pattern", "1")
	}
	var t tally
	for t.took < length && s.ok(nil) {
		s.count(&t, func() {
			out, _ := s.output("qemu-img", args...)
			match := qemuTime.FindStringSubmatch(string(out))
			if match == nil {
				s.ok(errors.New("qemu-img bench has reported no time"))
				return
			}
			took, err := time.ParseDuration(match[1] + "s")
			s.ok(err)
			t.took, t.requests, t.bytes = t.took+took, t.requests+float64(l.count), t.bytes+float64(l.count*l.blockKiB<<10)
		})
	}
	return t.result()
}

func runEncryption(c config) error {
	filter, err := regexp.Compile(c.workload)
	if err != nil || !isolated() {
		return errors.Join(err, errors.New("the set encryption needs root and ip, and a valid -workload"))
	}
	c.server, c.old = "curve-nbd", ""
	if !c.given["time"] {
		c.runtime = brief
	}
	return withSubjects(c, "machines", func(subjects []*subject) {
		s := subjects[0]
		s.output(s.bin, "key", "export", filepath.Join(s.dir, "key"), "--mds", s.mds)
		s.volume("create %s --size %dM --encrypt", encryptedVolume, s.sizeMiB)
		s.job(encryptedVolume, fillWrites)
		s.compareVolumes(filter, encryptionRows(), "plain", "bench")

		s.create(luksVolume, s.sizeMiB+2) // for the header
		s.output("qemu-img", "create", "-f", "luks", "--object", luksSecret, "-o", "key-secret=key,iter-time=10", unixURI(luksVolume, s.socket), fmt.Sprint(s.sizeMiB, "M"))
		s.output("qemu-img", append([]string{"bench", "-w", "-c", fmt.Sprint(s.sizeMiB), "-d", "8", "-s", "1M"}, s.qemuImage(luksVolume)...)...)
		s.compareVolumes(filter, luksRows(), "LUKS", luksVolume)
	})
}

// compareVolumes prints a table that compares the encrypted volume with another one.
func (s *subject) compareVolumes(filter *regexp.Regexp, rows []lifeRow, label, other string) {
	table := newResults("encryption", []*server{{name: encryptedVolume}, {name: label}})
	table.printLifeHead(os.Stdout)
	for _, row := range rows {
		if !filter.MatchString(row.name) {
			continue
		}
		for turn := range 2 * s.rounds {
			i := (turn + turn/2) % 2 // Another one goes first in each round.
			s.settle()
			one := row.run(s, []string{encryptedVolume, other}[i], s.runtime)
			if !s.ok(nil) {
				return
			}
			table.add(workload{name: row.name}, table.servers[i], one)
		}
		table.printLifeRow(os.Stdout, row.name)
	}
}

package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"time"
)

// The set "encryption" has three volumes on one cluster of the set "near". fio compares an encrypted volume with a plain
// one. qemu-io then compares it with QEMU's LUKS on a plain volume, so that both have the same client.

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
	for _, size := range []struct{ blockKiB, depth, count int }{{4, 1, 2000}, {4, 32, 9600}, {1024, 16, 256}} {
		for _, kind := range []string{"reads", "writes"} {
			rows = append(rows, lifeRow{
				name: fmt.Sprintf("QEMU: %s, %d KiB, depth %d", kind, size.blockKiB, size.depth),
				run:  qemuLoad{size.blockKiB, size.depth, size.count, kind == "writes"}.run,
			})
		}
	}
	return rows
}

// qemuLoad has one call of qemu-io make count requests. It submits depth of them, and then waits for all.
type qemuLoad struct {
	blockKiB, depth, count int
	writes                 bool
}

// qemuIO returns how long qemu-io takes for some commands, with its start.
func (s *subject) qemuIO(volume string, commands []byte) time.Duration {
	driver := map[bool]string{true: "luks,key-secret=key", false: "raw"}[volume == luksVolume]
	cmd := exec.Command("qemu-io", "--object", luksSecret, "--image-opts", fmt.Sprintf("driver=%s,file.driver=nbd,file.path=%s,file.export=%s", driver, s.socket, volume))
	cmd.Stdin = bytes.NewReader(commands)
	began := time.Now()
	out, err := cmd.CombinedOutput()
	if said := bytes.TrimSpace(bytes.ReplaceAll(out, []byte("qemu-io> "), nil)); err != nil || len(said) > 0 {
		s.ok(fmt.Errorf("qemu-io: %v: %.200s", err, said))
	}
	return time.Since(began)
}

// commands returns the input of qemu-io. Small requests are scattered.
func (l qemuLoad) commands(sizeMiB int) (text []byte) {
	verb, step := map[bool]string{true: "aio_write", false: "aio_read"}[l.writes], map[bool]int{true: 1031, false: 1}[l.blockKiB == 4]
	for i := range l.count {
		text = fmt.Appendf(text, "%s -q %dk %dk\n", verb, i*step*l.blockKiB%(sizeMiB<<10), l.blockKiB)
		if (i+1)%l.depth == 0 {
			text = append(text, "aio_flush\n"...)
		}
	}
	return text
}

// run leaves out the time that qemu-io takes to start, and to derive the key.
func (l qemuLoad) run(s *subject, volume string, length time.Duration) result {
	var t tally
	for commands := l.commands(s.sizeMiB); t.took < length && s.ok(nil); {
		start := s.qemuIO(volume, nil)
		s.count(&t, func() { t.took += s.qemuIO(volume, commands) - start })
		t.requests, t.bytes = t.requests+float64(l.count), t.bytes+float64(l.count*l.blockKiB<<10)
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
		s.qemuIO(luksVolume, qemuLoad{1024, 8, s.sizeMiB, true}.commands(s.sizeMiB))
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

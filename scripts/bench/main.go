// Command bench compares curve-nbd with other NBD servers and iSCSI targets on this
// machine: one client drives one after the other, round after round, and the table
// shows medians and ratios of the same run. Run it through `make bench`.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/pki"
)

type config struct {
	bin         string
	old         string
	label       string // tells the old one's files and name from the other's
	dir         string
	sizeMiB     int
	rounds      int
	runtime     time.Duration
	age         time.Duration
	set         string
	workload    string
	server      string
	jsonFile    string
	chartFile   string
	profileDir  string
	units       int
	copysets    int
	machines    int
	tls, oldTLS pki.Mode
	// profiles has our servers answer requests for profiles.
	profiles bool
	// given has the names of the flags that were set.
	given map[string]bool
}

func main() {
	if len(os.Args) > 1 && os.Args[1] == "go-nbd" {
		exit(serveGoNBD(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == "gotgt" {
		exit(serveGoTgt(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == "flood" {
		exit(flood(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == "scale" {
		exit(scaleCommand(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == "views" {
		exit(viewsCommand(os.Args[2:]))
	}
	if len(os.Args) > 1 && os.Args[1] == "tenants" {
		exit(tenantsCommand(os.Args[2:]))
	}
	var c config
	flag.StringVar(&c.bin, "bin", "bin/curve-nbd", "the curve-nbd to measure")
	flag.StringVar(&c.old, "old", "", "another curve-nbd to measure in turn with it, such as that of the parent commit")
	flag.StringVar(&c.dir, "dir", "", "where the files of the file servers go (default: a new directory in .cache)")
	flag.IntVar(&c.sizeMiB, "size", 1024, "size of the exports, MiB; default of the three life sets, near, far and bulk: 2048, of the set sustained: 4096, of the sets file and nvme: 256")
	flag.IntVar(&c.rounds, "rounds", 7, "times that each server runs each workload")
	flag.DurationVar(&c.runtime, "time", time.Second, "length of one run; default of the set sustained: 20s; the rows of the life sets, near and far have their own")
	flag.StringVar(&c.set, "set", "memory,file,iscsi-memory,iscsi-file,vhost", "which comparisons: life, life-cluster, life-delay, near, far, bulk, encryption, goroutines, memory, file, tls, cluster, sustained, copysets, soak, growth, snapshots, iscsi-memory, iscsi-file, nvme, nvme-idle, forwarded, sole-writer, reader, login, mirror, vhost, vhost-cluster, vhost-neighbours")
	flag.DurationVar(&c.age, "age", time.Hour, "how long the set soak runs its mixed load")
	flag.IntVar(&c.copysets, "copysets", 0, "copysets of the cluster, 0 for its default")
	flag.IntVar(&c.machines, "machines", 3, "machines of the cluster in the sets near, far and bulk")
	flag.StringVar((*string)(&c.tls), "tls", "require", "--tls of the cluster, and so whether Ceph encrypts; default of the set sustained: off")
	flag.StringVar((*string)(&c.oldTLS), "old-tls", "require", "--tls of the cluster of -old")
	flag.StringVar(&c.workload, "workload", "", "only workloads whose name matches this regular expression; in the set snapshots some of cut,first,read,clone,rollback,rm")
	flag.StringVar(&c.server, "server", "", "only servers whose name contains one of these words, divided by commas")
	flag.StringVar(&c.jsonFile, "json", "", "write every single result to this file too")
	flag.StringVar(&c.chartFile, "chart", "", "draw the ratios to the fastest peers in this SVG file")
	flag.StringVar(&c.profileDir, "profile", "", "in the sets forwarded and goroutines, write CPU profiles of the servers to this directory")
	flag.IntVar(&c.units, "units", 1000, "units of the target in the set login")
	flag.Parse()
	c.given = make(map[string]bool)
	flag.Visit(func(f *flag.Flag) { c.given[f.Name] = true })
	if err := isolate(); err != nil {
		exit(err)
	}
	exit(run(c))
}

func exit(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
	os.Exit(0)
}

func run(c config) error {
	if c.dir == "" {
		if err := os.MkdirAll(".cache", 0o755); err != nil {
			return err
		}
		dir, err := os.MkdirTemp(".cache", "bench-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(dir)
		c.dir = dir
	}
	dir, err := filepath.Abs(c.dir)
	if err != nil {
		return err
	}
	c.dir = dir
	interrupted := make(chan os.Signal, 1)
	signal.Notify(interrupted, os.Interrupt, syscall.SIGTERM)

	var comparisons []*results
	for _, set := range strings.Split(c.set, ",") {
		if strings.HasPrefix(set, "iscsi-") && c.wants("curve-nbd") && !servesISCSI(c.bin) {
			fmt.Fprintf(os.Stderr, "%s: NOT RUN: this curve-nbd has no serve --iscsi-listen\n", set)
			continue
		}
		c := c
		fill := workload{name: "fill", rw: "write", bs: "1M", depth: 8, numJobs: 1}
		switch set {
		case "life", "life-cluster":
			store := map[string]string{"life": "file", "life-cluster": "cluster"}[set]
			table, err := runLife(c, store, lifeRows(store == "cluster"))
			if err != nil {
				return err
			} else if len(table.names) > 0 {
				comparisons = append(comparisons, table)
			}
			continue
		case "life-delay":
			if err := runDelayed(c); err != nil {
				return err
			}
			continue
		case "near", "far":
			if err := runNear(c, map[string]time.Duration{"far": farDelay}[set]); err != nil {
				return err
			}
			continue
		case "encryption":
			if err := runEncryption(c); err != nil {
				return err
			}
			continue
		case "bulk":
			if err := runBulk(c); err != nil {
				return err
			}
			continue
		case "goroutines":
			if err := runGoroutines(c); err != nil {
				return err
			}
			continue
		case "vhost-neighbours":
			if err := runNeighbours(c); err != nil {
				return err
			}
			continue
		case "nvme-idle":
			if err := errors.Join(runIdleControllers("file", c), runIdleControllers("cluster", c)); err != nil {
				return err
			}
			continue
		case "forwarded":
			if err := eachTargetFront(c, func(c config, f tcpFront) error { return runForwarded(c, f, fill, interrupted) }); err != nil {
				return err
			}
			continue
		case "login":
			if err := eachTargetFront(c, func(c config, f tcpFront) error { return runLogins(c, f, interrupted) }); err != nil {
				return err
			}
			continue
		case "file", "nvme":
			if !c.given["size"] { // nobody flushes, and the kernel throttles all writers if too many pages are dirty
				c.sizeMiB = 256
			}

		case "mirror":
			if err := runMirror(c); err != nil {
				return err
			}
			continue
		case "growth":
			if err := runGrowth(c); err != nil {
				return err
			}
			continue
		case "soak":
			if err := runSoak(c.sustained(), interrupted); err != nil {
				return err
			}
			continue
		case "snapshots":
			if err := runSnapshots(c, interrupted); err != nil {
				return err
			}
			continue
		case "sustained", "copysets":
			c = c.sustained()
			fallthrough
		case "sole-writer", "reader":
			if c.dir, err = os.MkdirTemp(dir, ""); err != nil {
				return err
			}
		}
		servers, err := serversOf(set, c)
		if err != nil {
			return err
		}
		for _, old := range c.builds()[1:] {
			before, err := serversOf(set, old)
			if err != nil {
				return err
			}
			before[0].old = true
			servers = slices.Insert(servers, 1, keepServers(before, func(s *server) bool { return s.old })...)
		}
		servers = keepServers(servers, func(s *server) bool { return c.wants(s.name) })
		if len(servers) == 0 {
			return fmt.Errorf("no server of %s is called %q", set, c.server)
		}
		results := newResults(set, servers)
		if set != "copysets" && set != "nvme" && !strings.HasPrefix(set, "vhost") { // the chart has the peers of NBD and iSCSI
			comparisons = append(comparisons, results)
		}
		err = compare(c, results, fill, interrupted)
		for _, s := range servers {
			s.stop()
		}
		if c.dir != dir { // some 40 GB
			err = errors.Join(err, os.RemoveAll(c.dir))
		}
		if err != nil {
			return err
		}
	}
	if c.chartFile == "" {
		return nil
	}
	return writeChart(c.chartFile, comparisons)
}

// builds returns the settings for -bin, and then for -old if that is given.
func (c config) builds() []config {
	if c.old == "" {
		return []config{c}
	}
	old := c
	old.bin, old.label, old.tls = c.old, " old", c.oldTLS
	return []config{c, old}
}

func (c config) wants(server string) bool {
	return slices.ContainsFunc(strings.Split(c.server, ","), func(word string) bool { return strings.Contains(server, word) })
}

// keepServers returns the wanted servers and stops the others, since a cluster runs from the moment its server is made.
func keepServers(servers []*server, wanted func(*server) bool) (kept []*server) {
	for _, s := range servers {
		if wanted(s) {
			kept = append(kept, s)
		} else {
			s.stop()
		}
	}
	return kept
}

// compare starts the servers of a set, fills their exports and runs every
// workload on each in turn.
func compare(c config, results *results, fill workload, interrupted <-chan os.Signal) error {
	set, servers := results.set, results.servers
	for _, s := range servers {
		if err := s.start(); err != nil {
			return fmt.Errorf("%s: %w", s.name, err)
		}
		if _, err := s.run(fill, 0, c.sizeMiB); err != nil {
			return fmt.Errorf("fill %s: %w", s.name, err)
		}
		if set == "file" || set == "nvme" {
			idle, err := s.connectIdle()
			if err != nil {
				return fmt.Errorf("connect to %s: %w", s.name, err)
			}
			defer idle.Close()
		}
		if s.age != nil {
			if err := s.age(); err != nil {
				return fmt.Errorf("restart the servers of %s: %w", s.name, err)
			}
		}
	}
	return runRounds(c, results, interrupted)
}

// runRounds measures servers that run and are filled, and prints the table.
func runRounds(c config, results *results, interrupted <-chan os.Signal) error {
	set, servers := results.set, results.servers
	filter, err := regexp.Compile(c.workload)
	if err != nil {
		return fmt.Errorf("-workload: %w", err)
	}
	defer pinAll(cachedDirs(c, set), unix.Mlock)()
	warmed := false
	for _, w := range workloads(set, filter) {

		if servers[0].steady && !warmed && !w.cold() && strings.Contains(w.rw, "read") { // cached reads come last
			for _, s := range servers {
				release, err := s.warm(c)
				if err != nil {
					return fmt.Errorf("warm %s: %w", s.name, err)
				}
				defer release()
			}
			warmed = true
		}
		for round := range c.rounds {
			for i := range servers {
				// Another one goes first each round.
				s := servers[(round+i)%len(servers)]
				select {
				case <-interrupted:
					return fmt.Errorf("interrupted")
				default:
				}
				r, err := s.measure(c, w)
				if err != nil {
					return fmt.Errorf("%s on %s: %w", w.name, s.name, err)
				}
				results.add(w, s, r)
				if s.steady { // its runs are long
					fmt.Fprintf(os.Stderr, "%s: %s: %.0f IOPS, p99.9 %.1f ms\n", w.name, s.name, r.IOPS, r.P999Millis)
				}
			}
		}
		fmt.Fprintf(os.Stderr, "%s: %s done\n", set, w.name)
	}
	results.print(os.Stdout)
	if c.jsonFile != "" {
		return results.save(c.jsonFile)
	}
	return nil
}

//go:build planted && !race

package simcluster

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/tier"
)

var (
	seeds     = flag.Uint64("seeds", 0, "how many seeds to run; 0 for the default, or for as many as -for allows")
	firstSeed = flag.Uint64("first", 1, "the first seed")
	runFor    = flag.Duration("for", 0, "begin no seed after this time")
	workers   = flag.Int("workers", 1, "how many seeds run at once")
	logsDir   = flag.String("logs", "", "the directory for the logs of seeds that fail; without one, the first log is printed")
	plantBug  = flag.String("plant", "", "a bug to plant, by its name in bugs_test.go")
	follow    = flag.Bool("follow", false, "TestSeed prints the log while it runs")
	logLevel  = new(slog.Level)
)

func init() {
	flag.TextVar(logLevel, "log", slog.LevelInfo, "the level of the logs that a failure prints")
}

const (
	// workerVariable names the file to which the process of one seed writes its outcome.
	workerVariable = "CURVE_SIMULATION_OUTCOME"
	// seedTimeout is the processor time after which a seed counts as hanging.
	seedTimeout = 90 * time.Second
	// A marked path must be reached by one in rareLimit seeds. Fewer than judgedSeeds cannot show that.
	rareLimit   = 100
	judgedSeeds = 1000
)

// TestClusterSurvivesFaults runs a campaign.
func TestClusterSurvivesFaults(t *testing.T) {
	c := campaign{count: *seeds, bug: bug(*plantBug)}
	switch {
	case *seeds > 0 || *runFor > 0:
	case testing.Short():
		c.count = 2
	default:
		c.count = 100
	}
	began, reached, ran := time.Now(), map[string]int{}, 0
	var failed, excused []uint64
	c.run(t, func(out outcome) bool {
		ran++
		for path, times := range out.Reached {
			reached[path] += min(times, 1)
		}
		if len(out.Violations) > 0 {
			failed = append(failed, out.Seed)
			showFailure(t, out, len(failed) == 1)
		} else if out.Excused {
			excused = append(excused, out.Seed)
		}
		return *runFor == 0 || time.Since(began) < *runFor
	})
	if !testing.Short() {
		fmt.Print(table(reached, ran))
	}
	fmt.Printf("%d seeds in %v, with %.2f s of processor time each\n", ran, time.Since(began).Round(time.Second), c.used.Seconds()/float64(ran))
	slices.Sort(failed)
	if len(failed) > 0 {
		t.Errorf("%d seeds fail: %v", len(failed), failed)
	}
	slices.Sort(excused)
	if len(excused) > 1+ran/rareLimit {
		t.Errorf("too many seeds are excused from progress: %v", excused)
	} else if len(excused) > 0 {
		fmt.Printf("these seeds have lost a quorum, and are excused from progress: %v\n", excused)
	}
	if rare := tooRare(reached, ran); len(rare) > 0 {
		t.Errorf("fewer than one in %d seeds reach: %s", rareLimit, strings.Join(rare, "; "))
	}
}

func showFailure(t *testing.T, out outcome, first bool) {
	if *logsDir != "" {
		file := filepath.Join(*logsDir, fmt.Sprintf("seed-%d.log", out.Seed))
		if err := os.WriteFile(file, []byte(out.text+out.stacks), 0o644); err != nil {
			t.Error(err)
		}
	} else if first {
		fmt.Println(out.text + out.stacks)
	}
	fmt.Printf("seed %d fails: %.600s\n", out.Seed, out.Violations[0])
}

// table says how many seeds have reached each marked path.
func table(reached map[string]int, ran int) string {
	text := fmt.Sprintf("%6s  path, in %d seeds\n", "seeds", ran)
	for _, path := range slices.Sorted(maps.Keys(reached)) {
		text += fmt.Sprintf("%6d  %s\n", reached[path], path)
	}
	return text
}

func tooRare(reached map[string]int, ran int) (paths []string) {
	for _, path := range slices.Sorted(maps.Keys(reached)) {
		if ran >= judgedSeeds && reached[path]*rareLimit < ran {
			paths = append(paths, path)
		}
	}
	return paths
}

func TestCampaignRefusesPathsThatAreTooRare(t *testing.T) {
	reached := map[string]int{"never": 0, "rarely": 19, "enough": 20}
	if got := tooRare(reached, 2000); !slices.Equal(got, []string{"never", "rarely"}) {
		t.Errorf("of 2000 seeds, too few reach %q", got)
	}
	if got := tooRare(reached, 8); got != nil {
		t.Errorf("of 8 seeds, too few reach %q", got)
	}
}

var _ = tier.Add(TestSimulationFindsPlantedBugs, tier.Faults)

// The simulation is not told of the bugs. It must run into each of them with its usual faults and phases.
func TestSimulationFindsPlantedBugs(t *testing.T) {
	tier.Only(t, tier.Faults) // it needs hundreds of seeds
	for _, c := range []struct {
		bug    bug
		within uint64
		// want is in the log of a seed that fails because of this bug.
		want string
	}{
		{"forget-clone-base", 200, "VIOLATION: .*a snapshot was made or removed meanwhile"},
		{"catch-up-needs-every-file", 200, `(failed to restore snapshot .* is missing(?s:.*)){3}VIOLATION: .*(no progress|a refusal repeats)`},
		{"forget-changes", 200, "VIOLATION: .*an absence costs too much"},
		{"trust-lease", 500, "VIOLATION: (registers: |.*a read at the second gateway.*differs from the model)"},
		{"serve-unverified", 500, "VIOLATION: .*differs from the model"},
		{"drop-log-tail", 500, "VIOLATION: .*(is applied with term|differs from the model)"},
		{"read-behind", 50, "VIOLATION: (registers: |.*differs from the model)"},
		{"read-cut-off", 200, "VIOLATION: .*is cut off still reads"},
		{"switch-changed", 100, "VIOLATION: registers: "},
		{placeholderSent, 400, "VIOLATION: .*differs: LogNoop here"},
		{heartbeatHandlerUsed, 400, "VIOLATION: .*back from"},
		{noRestart, 5000, `VIOLATION: .*waiting for entry \d+ of copyset \d+, which ends at`},
	} {
		t.Run(string(c.bug), func(t *testing.T) {
			ran, found, want := 0, false, regexp.MustCompile(c.want)
			(&campaign{count: c.within, bug: c.bug}).run(t, func(out outcome) bool {
				ran++
				if len(out.Violations) > 0 && !found && want.MatchString(out.text+"VIOLATION: "+out.Violations[0]) {
					t.Logf("found after %d seeds: %.300s", ran, out.Violations[0])
					found = true
				}
				return !found
			})
			if !found {
				t.Errorf("not found in %d seeds", ran)
			}
		})
	}
}

// campaign runs each seed in a process of its own, so that it goes on after a seed that panics or hangs.
type campaign struct {
	// count is 0 for no limit.
	count uint64
	bug   bug
	// used is the processor time of all seeds.
	used time.Duration
}

// run passes the outcomes to goOn, one at a time. It begins no more seeds once goOn has returned false.
func (c *campaign) run(t *testing.T, goOn func(outcome) bool) {
	if !c.bug.known() {
		t.Fatalf("-plant %s: no such bug", c.bug)
	}
	dir := t.TempDir()
	var mu sync.Mutex // guards next, stopped, c.used and the calls of goOn
	next, stopped := *firstSeed, false
	var running sync.WaitGroup
	for range max(*workers, 1) {
		running.Go(func() {
			mu.Lock()
			defer mu.Unlock()
			for !stopped && (c.count == 0 || next < *firstSeed+c.count) {
				seed := next
				next++
				mu.Unlock()
				out, used := c.runSeed(t.Context(), dir, seed)
				mu.Lock()
				c.used += used
				stopped = !goOn(out) || stopped
			}
		})
	}
	running.Wait()
}

var crashLine = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)

func (c *campaign) runSeed(ctx context.Context, dir string, seed uint64) (out outcome, used time.Duration) {
	dir = filepath.Join(dir, strconv.FormatUint(seed, 10))
	if err := os.Mkdir(dir, 0o700); err != nil {
		return outcome{Seed: seed, Violations: []string{err.Error()}}, 0
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "outcome")
	worker := exec.CommandContext(ctx, os.Args[0], "-test.run=^TestSeed$", "-follow", fmt.Sprint("-first=", seed), "-plant="+string(c.bug), "-log="+logLevel.String())
	// One thread is cheapest, because goroutines take turns in virtual time anyway.
	worker.Env = append(os.Environ(), workerVariable+"="+file, "TMPDIR="+dir, "GOMAXPROCS=1", "GOGC=400")
	worker.Cancel = func() error { return worker.Process.Signal(syscall.SIGQUIT) } // it prints the stacks
	worker.WaitDelay = 10 * time.Second
	var text bytes.Buffer
	worker.Stdout, worker.Stderr = &text, &text
	err := worker.Run()
	if state := worker.ProcessState; state != nil {
		used = state.UserTime() + state.SystemTime()
	}
	if written, _ := os.ReadFile(file); json.Unmarshal(written, &out) != nil {
		why := fmt.Sprintf("its process ends with %v: %s", err, crashLine.Find(text.Bytes()))
		out = outcome{Seed: seed, Violations: []string{why}}
	}
	out.text = text.String()
	return out, used
}

// TestSeed runs the seed of -first in this process: for a campaign, or under a profiler or a debugger.
func TestSeed(t *testing.T) {
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "first" })
	if !given {
		t.Skip("it needs -first")
	}
	if os.Getenv(workerVariable) != "" {
		go endStandstill()
	}
	out := simulate(t, *firstSeed, bug(*plantBug))
	if os.Getenv(workerVariable) != "" {
		report(out)
	}
	if len(out.Violations) > 0 {
		showFailure(t, out, !*follow)
		t.Fail()
	} else if out.Excused {
		t.Skip("the seed has lost a quorum, and is excused from progress")
	}
}

// endStandstill ends the process if it stops using the processor, which a simulation never does while it gets on, or
// if it uses too much. Neither depends on how busy the machine is.
func endStandstill() {
	debug.SetTraceback("all")
	for last := time.Duration(0); ; time.Sleep(5 * time.Second) {
		var usage syscall.Rusage
		_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for bad arguments
		used := time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
		if used > seedTimeout {
			panic(fmt.Sprintf("it does not end within %v: a goroutine never sleeps, or a server does not close", seedTimeout))
		}
		working := []metrics.Sample{{Name: "/sched/goroutines/runnable:goroutines"}, {Name: "/sched/goroutines/not-in-go:goroutines"}}
		metrics.Read(working)
		if last > 0 && used-last < 5*time.Millisecond && working[0].Value.Uint64()+working[1].Value.Uint64() == 0 {
			panic("virtual time stands still: a goroutine waits for a sync.Mutex whose holder sleeps")
		}
		last = used
	}
}

// report hands the outcome to the campaign, and ends the process.
func report(out outcome) {
	fmt.Print(out.stacks)
	written, err := json.Marshal(out)
	if err == nil {
		err = os.WriteFile(os.Getenv(workerVariable), written, 0o600)
	}
	if err != nil {
		panic(err)
	}
	syscall.Exit(0) // package testing forbids os.Exit(0)
}

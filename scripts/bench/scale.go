package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// scaleCommand measures the processor time that the servers spend on each command, in an installation of some size and in
// one of ten times that size. It fails if a command has grown by more than its bound.
//
//	go run ./scripts/bench scale -bin bin/curve-nbd
func scaleCommand(args []string) error {
	flags := flag.NewFlagSet("bench scale", flag.ExitOnError)
	bin := flags.String("bin", "bin/curve-nbd", "the `program` to measure")
	only := flags.String("only", "", "measure only the dimensions whose title has this `text`")
	times := flags.Int("times", 1, "multiply the numbers of volumes, targets and backups, and the size, by `N`")
	_ = flags.Parse(args) // it exits on an error
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	return runScale(ctx, *bin, *only, max(*times, 1))
}

func runScale(ctx context.Context, bin, only string, times int) error {
	bin, err := filepath.Abs(bin)
	if err != nil {
		return err
	}
	exceeded := 0
	for _, d := range dimensions(times) {
		if !strings.Contains(d.title, only) {
			continue
		}
		var columns [2][]costs
		for i, cluster := range []bool{false, true} {
			if columns[i], err = d.measure(ctx, bin, cluster); err != nil {
				return fmt.Errorf("%s: %w", d.title, err)
			}
		}
		exceeded += d.print(columns)
	}
	if exceeded > 0 {
		return fmt.Errorf("%d ratios, printed in bold, are above their bounds", exceeded)
	}
	return nil
}

// costs are those of an operation at N and at 10 N.
type costs [2]time.Duration

// measure returns the median costs of each operation, in a new installation.
func (d dimension) measure(ctx context.Context, bin string, cluster bool) ([]costs, error) {
	s := startSite(ctx, bin, cluster)
	defer s.stop()
	found, have := make([]costs, len(d.operations)), 0
	for size, n := range []int{d.n, 10 * d.n} {
		d.grow(s, have, n)
		have = n
		samples := make([][]time.Duration, len(d.operations))
		for round := range d.rounds {
			name := fmt.Sprintf("x%d-%d", n, round)
			for i, op := range d.operations {
				if op.before != nil {
					op.before(s, name, n)
				}
				if op.before != nil || i == 0 {
					s.settle()
				}
				samples[i] = append(samples[i], s.cost(strings.ReplaceAll(op.command, "NAME", name)))
			}
		}
		for i, of := range samples {
			slices.Sort(of)
			found[i][size] = of[len(of)/2]
		}
	}
	return found, context.Cause(s.ctx)
}

// print prints a table in Markdown, and returns how many ratios are above their bounds.
func (d dimension) print(columns [2][]costs) (exceeded int) {
	fmt.Printf("### %s: %d and %d\n\n", d.title, d.n, 10*d.n)
	fmt.Println("| operation | bound | one machine, ms | ratio | cluster, ms | ratio |\n|---|---|---|---|---|---|")
	for i, op := range d.operations {
		fmt.Printf("| %s | %v |", op.title, op.bound)
		for _, column := range columns {
			small, large, mark := column[i][0].Seconds()*1000, column[i][1].Seconds()*1000, ""
			if large > op.bound*small {
				exceeded, mark = exceeded+1, "**"
			}
			fmt.Printf(" %.1f / %.1f | %s%.1f%[3]s |", small, large, mark, large/small)
		}
		fmt.Println()
	}
	fmt.Println()
	return exceeded
}

package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestBadLoadsAreRefused(t *testing.T) {
	for _, args := range []string{
		"trim rand 4K 1 1 1M", "read any 4K 1 1 1M", "read rand 0 1 1 1M", "read rand 4K 0 1 1M",
		"read rand 4K 1 x 1M", "read rand 4K 1 1 1K", "read rand 1G 2 1 1T",
	} {
		if _, err := parseLoad(strings.Fields(args)); err == nil {
			t.Errorf("%q is accepted", args)
		}
	}
}

func TestResultTellsTheLongestGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &result{block: 1 << 20, began: time.Now()}
		for _, gap := range []time.Duration{100, 700, 150, 50} {
			time.Sleep(gap * time.Millisecond)
			r.completed()
		}
		if got, want := r.String(), "4 IOPS, 4.0 MiB/s, longest gap 700.0 ms"; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestMeasuresADirectory(t *testing.T) {
	*dir, *create = t.TempDir(), "1M"
	for _, args := range []string{"write seq 64K 2 0.02 1M", "read rand 4K 4 0.02 1M"} {
		l, err := parseLoad(strings.Fields(args))
		if err == nil {
			err = measure(t.Context(), "v", l)
		}
		if err != nil {
			t.Errorf("%s: %v", args, err)
		}
	}
}

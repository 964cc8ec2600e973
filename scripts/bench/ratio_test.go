//go:build !quick

package main

import (
	"testing"
)

func TestRatioHasItsSpreadAndSaysWhenItIsNoise(t *testing.T) {
	runs := func(rates ...float64) (all []result) {
		for _, rate := range rates {
			all = append(all, result{IOPS: rate})
		}
		return all
	}
	theirs := runs(100, 100, 100, 10, 10, 100, 100) // with a slow spell
	for want, ours := range map[string][]result{
		"1.20x [1.10 to 1.30]":                   runs(120, 110, 50, 12, 13, 400, 120),
		"1.05x [0.95 to 1.10, within the noise]": runs(105, 95, 90, 11, 10, 120, 108),
	} {
		if got := ratioOf(ours, theirs, iops).String(); got != want {
			t.Errorf("the ratio is %s, want %s", got, want)
		}
	}
}

package main

import (
	"fmt"
	"slices"
)

// ratio compares a figure of two servers round by round, so that a slow spell of the machine hits both.
type ratio struct {
	median float64
	// low and high are the spread of the rounds, without the most extreme one at each end for every seven rounds. With
	// seven rounds, the true median is between them in 7 of 8 runs.
	low, high float64
}

func ratioOf(ours, theirs []result, of func(result) float64) ratio {
	rounds := make([]float64, len(ours))
	for i := range rounds {
		rounds[i] = of(ours[i]) / of(theirs[i])
	}
	slices.Sort(rounds)
	n := len(rounds)
	return ratio{median: (rounds[(n-1)/2] + rounds[n/2]) / 2, low: rounds[n/7], high: rounds[n-1-n/7]}
}

func (r ratio) String() string {
	if r.low <= 1 && r.high >= 1 {
		return fmt.Sprintf("%.2fx [%.2f to %.2f, within the noise]", r.median, r.low, r.high)
	}
	return fmt.Sprintf("%.2fx [%.2f to %.2f]", r.median, r.low, r.high)
}

//go:build planted

package main

import "github.com/urfave/cli/v2"

// plantedChunkserverFlags turn off the fence, to show that the tests notice a store that applies late duplicates.
// They also make raft snapshots frequent.
func plantedChunkserverFlags() []cli.Flag {
	return []cli.Flag{&cli.BoolFlag{Name: "unfenced", Hidden: true}, &cli.DurationFlag{Name: "snapshot-every", Hidden: true}}
}

//go:build !planted

package main

import "github.com/urfave/cli/v2"

func plantedChunkserverFlags() []cli.Flag { return nil }

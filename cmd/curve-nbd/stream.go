package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/render"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// showNext shows one of a series of results: as a line of JSON, a YAML document or a table.
func showNext(ctx *cli.Context, r render.Result) error {
	switch ctx.String("output") {
	case "json":
		return json.NewEncoder(ctx.App.Writer).Encode(r)
	case "yaml":
		fmt.Fprintln(ctx.App.Writer, "---")
	}
	return show(ctx, r)
}

// repeat calls step now and at each interval, until it is done or fails, or a signal comes.
func repeat(ctx *cli.Context, interval time.Duration, step func(context.Context) (done bool, err error)) error {
	running, stop := untilSignal(ctx)
	defer stop()
	for range waits.NowAndTicks(running, interval) {
		if done, err := step(running); running.Err() == nil && (done || err != nil) {
			return err
		}
	}
	return nil
}

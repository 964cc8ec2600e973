package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/plain"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// answerCompletion prints what the last of words may become.
func answerCompletion(ctx context.Context, words []string, w io.Writer) {
	cmdline.Completion{
		App:          newApp(io.Discard, io.Discard),
		Placeholders: map[string]cli.BashCompleteFunc{"VOLUME": completeVolumes, "IQN": completeTargets, "CHUNKSERVER": completeChunkservers},
		Finish:       finishCommand,
	}.Answer(ctx, words, w)
}

// completionTimeout bounds how long the Tab key may take to ask a gateway for names.
const completionTimeout = time.Second

// completeVolumes offers the names of volumes, and nothing when no gateway
// answers.
func completeVolumes(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		vs, err := gw.Volumes(deadline, "")
		if err != nil {
			return nil
		}
		for _, v := range vs {
			names = append(names, v.Name)
		}
		return names
	})
}

// completeSnapshots offers the names of snapshots.
func completeSnapshots(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		snapshots, err := gw.Snapshots(deadline, "")
		if err != nil {
			return nil
		}
		for _, s := range snapshots {
			names = append(names, s.Name)
		}
		return names
	})
}

// completeRecycled offers the names of volumes in the recycle bin.
func completeRecycled(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		vs, err := gw.Recycled(deadline)
		if err != nil {
			return nil
		}
		for _, v := range vs {
			names = append(names, v.Name)
		}
		return names
	})
}

// completeMapped offers devices and the volumes on them.
func completeMapped(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		list, err := gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
		if err != nil {
			return nil
		}
		for _, d := range list.Devices {
			names = append(names, d.Path, d.Volume)
		}
		return names
	})
}

// completeFrom offers what a gateway answers, and nothing when none does.
func completeFrom(ctx *cli.Context, ask func(context.Context, *control.Client) []string) {
	deadline, cancel := context.WithTimeout(ctx.Context, completionTimeout)
	defer cancel()
	gw, err := control.Dial(deadline, ctx.String("control"))
	if err != nil {
		return
	}
	defer gw.Close()
	notText := func(name string) bool { return plain.Name(name) != name }
	if names := slices.DeleteFunc(ask(deadline, gw), notText); len(names) > 0 {
		fmt.Fprintln(ctx.App.Writer, strings.Join(names, "\n"))
	}
}

package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/admin"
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

// completeVolumes offers the names of volumes, completeSnapshots of snapshots, and completeRecycled of removed volumes.
var (
	completeVolumes = completeNames(func(gw *control.Client, ctx context.Context) ([]backend.VolumeInfo, error) {
		return gw.Volumes(ctx, "")
	})
	completeSnapshots = completeNames(func(gw *control.Client, ctx context.Context) ([]backend.VolumeInfo, error) {
		return gw.Snapshots(ctx, "")
	})
	completeRecycled = completeNames((*control.Client).Recycled)
)

func completeNames(list func(*control.Client, context.Context) ([]backend.VolumeInfo, error)) cli.BashCompleteFunc {
	return func(ctx *cli.Context) {
		completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
			volumes, _ := list(gw, deadline)
			for _, v := range volumes {
				names = append(names, v.Name)
			}
			return names
		})
	}
}

// completeMapped offers devices and the volumes on them.
func completeMapped(ctx *cli.Context) {
	completeFrom(ctx, func(deadline context.Context, gw *control.Client) (names []string) {
		list, _ := gw.ListDevices(deadline, &controlpb.ListDevicesRequest{})
		for _, d := range list.GetDevices() {
			names = append(names, d.Path, d.Volume)
		}
		return names
	})
}

// completeFrom offers what a gateway answers, and nothing when none does.
func completeFrom(ctx *cli.Context, ask func(context.Context, *control.Client) []string) {
	g := admin.Gateway{Address: ctx.String("control"), TLSDir: ctx.String("tls-dir"), Timeout: completionTimeout}
	names, _ := admin.Call(ctx.Context, g, func(deadline context.Context, gw *control.Client) ([]string, error) { return ask(deadline, gw), nil })
	names = slices.DeleteFunc(names, func(name string) bool { return plain.Name(name) != name })
	if len(names) > 0 {
		fmt.Fprintln(ctx.App.Writer, strings.Join(names, "\n"))
	}
}

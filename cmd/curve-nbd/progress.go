package main

import (
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"
	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/nbd/image"
)

// measured does a copy of that many bytes with a progress bar.
func measured(ctx *cli.Context, what string, size int64, work func(image.Options) error) error {
	bar := startProgress(ctx, what, size)
	err := work(image.Options{Progress: bar.add})
	bar.finish(err)
	return err
}

// progressBar shows how much of a copy is done, on a terminal and nowhere else.
type progressBar struct {
	writer  progress.Writer // nil for none
	tracker *progress.Tracker
	drawing sync.WaitGroup
}

// startProgress begins a bar for something of that many bytes, or of unknown size where
// that is below 0. finish ends it.
func startProgress(ctx *cli.Context, what string, size int64) *progressBar {
	b := &progressBar{}
	stderr, ok := ctx.App.ErrWriter.(*os.File)
	if !ok || !term.IsTerminal(int(stderr.Fd())) {
		return b
	}
	b.tracker = &progress.Tracker{
		Message: what, Total: max(size, 0), Units: progress.Units{Formatter: sizeText},
		AutoStopDisabled: true, // what is copied is still to be flushed
	}
	b.writer = progress.NewWriter()
	b.writer.SetOutputWriter(stderr)
	b.writer.SetTrackerPosition(progress.PositionRight)
	b.writer.SetUpdateFrequency(200 * time.Millisecond)
	style := b.writer.Style()
	style.Visibility.Speed, style.Visibility.ETA = true, true
	style.Options.TimeInProgressPrecision, style.Options.TimeDonePrecision = time.Second, time.Second
	b.writer.SetAutoStop(true) // when the tracker is done
	b.writer.AppendTracker(b.tracker)
	b.drawing.Go(b.writer.Render)
	return b
}

// add is an image.Options.Progress.
func (b *progressBar) add(bytes int64) {
	if b.writer != nil {
		b.tracker.Increment(bytes)
	}
}

// finish draws the last state and leaves the terminal to others.
func (b *progressBar) finish(err error) {
	if b.writer == nil {
		return
	}
	if err != nil {
		b.tracker.MarkAsErrored()
	} else {
		b.tracker.MarkAsDone()
	}
	b.drawing.Wait()
}

// set is add for work that tells how far it is.
func (b *progressBar) set(position, total int64) {
	if b.writer != nil {
		b.tracker.UpdateTotal(total)
		b.tracker.SetValue(position)
	}
}

// say prints a line, above the bar if there is one.
func (b *progressBar) say(ctx *cli.Context, line string) {
	if b.writer != nil {
		b.writer.Log("%s", line)
	} else {
		fmt.Fprintln(ctx.App.ErrWriter, line)
	}
}

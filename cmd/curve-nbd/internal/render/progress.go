package render

import (
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/jedib0t/go-pretty/v6/progress"
	"golang.org/x/term"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// ProgressBar shows how much of a copy is done, on a terminal and nowhere else.
type ProgressBar struct {
	out     io.Writer
	writer  progress.Writer // nil for none
	tracker *progress.Tracker
	drawing sync.WaitGroup
}

// StartProgress begins a bar for something of that many bytes, or of unknown size where
// that is below 0. Finish ends it.
func StartProgress(w io.Writer, what string, size int64) *ProgressBar {
	b := &ProgressBar{out: w}
	stderr, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(stderr.Fd())) {
		return b
	}
	b.tracker = &progress.Tracker{
		Message: plain.Message(what), Total: max(size, 0), Units: progress.Units{Formatter: plain.Size},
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

// Add is an image.Options.Progress.
func (b *ProgressBar) Add(bytes int64) {
	if b.writer != nil {
		b.tracker.Increment(bytes)
	}
}

// Finish draws the last state and leaves the terminal to others.
func (b *ProgressBar) Finish(err error) {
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

// Set is Add for work that tells how far it is.
func (b *ProgressBar) Set(position, total int64) {
	if b.writer != nil {
		b.tracker.UpdateTotal(total)
		b.tracker.SetValue(position)
	}
}

// Say prints a line, above the bar if there is one.
func (b *ProgressBar) Say(line string) {
	line = plain.Message(line)
	if b.writer != nil {
		b.writer.Log("%s", line)
	} else {
		fmt.Fprintln(b.out, line)
	}
}

package events

import (
	"cmp"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// maxWaiting bounds the events that wait in memory for the metadata. Further ones go to the server's log.
	maxWaiting = 4096
	// storeTimeout is how long a change waits for its event to be stored, and the pause after a failure.
	storeTimeout = 500 * time.Millisecond
	writeTimeout = 10 * time.Second
)

// Writer appends events. A change never fails because of its event: an event that cannot be stored goes to the
// server's log instead. Its methods may be called concurrently.
type Writer struct {
	store   func(context.Context) (backend.RecordStore, error)
	host    string
	log     *slog.Logger
	waiting chan pending
	failing atomic.Bool
}

type pending struct {
	Event
	stored chan struct{}
}

// NewWriter returns a Writer that stores nothing before Run. host is the default of Event.From.
func NewWriter(store func(context.Context) (backend.RecordStore, error), host string, log *slog.Logger) *Writer {
	return &Writer{store: store, host: host, log: log, waiting: make(chan pending, maxWaiting)}
}

// Add returns when the event is stored, or after a moment. At and From may be left out.
func (w *Writer) Add(e Event) {
	e.At, e.From = cmp.Or(e.At, time.Now()).UTC(), cmp.Or(e.From, w.host)
	p := pending{e.bounded(), make(chan struct{})}
	select {
	case w.waiting <- p:
	default:
		w.giveUp(p)
		return
	}
	if !w.failing.Load() {
		select {
		case <-p.stored:
		case <-time.After(storeTimeout):
			w.failing.Store(true)
		}
	}
}

// Run stores events until ctx ends.
func (w *Writer) Run(ctx context.Context) {
	for ctx.Err() == nil || len(w.waiting) > 0 {
		select {
		case first := <-w.waiting:
			batch := []pending{first}
			for len(batch) < pageEvents && len(w.waiting) > 0 {
				batch = append(batch, <-w.waiting)
			}
			w.writeWithRetries(ctx, batch)
		case <-ctx.Done():
		}
	}
}

func (w *Writer) writeWithRetries(ctx context.Context, batch []pending) {
	for w.write(ctx, batch) != nil {
		if !waits.Sleep(ctx, storeTimeout) {
			w.giveUp(batch...)
			break
		}
	}
	for _, p := range batch {
		close(p.stored)
	}
}

func (w *Writer) write(ctx context.Context, batch []pending) error {
	ctx, cancel := context.WithTimeout(ctx, writeTimeout)
	defer cancel()
	var list []Event
	for _, p := range batch {
		list = append(list, p.Event)
	}
	store, err := w.store(ctx)
	if err == nil {
		err = appendEvents(ctx, store, list)
	}
	w.failing.Store(err != nil)
	return err
}

func (w *Writer) giveUp(batch ...pending) {
	for _, p := range batch {
		w.log.Info("an event is not in the metadata", "at", p.At, "who", p.Who, "action", p.Action, "subject", p.Subject, "detail", p.Detail)
	}
}

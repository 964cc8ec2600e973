package events

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
)

const (
	// maxWaiting bounds the events that wait in memory for the metadata. Further ones go to the server's log.
	maxWaiting = 4096
	// storeTimeout is how long a change waits for its event to be stored, and the pause after a failure.
	storeTimeout = 500 * time.Millisecond
	writeTimeout = 10 * time.Second
	// Of the refusals of one kind and certificate, refusalBurst become events at once, and then one every refusalEvery.
	refusalBurst = 5
	refusalEvery = 10 * time.Minute
)

// Writer appends events. A change never fails because of its event: an event that cannot be stored goes to the
// server's log instead. Its methods may be called concurrently.
type Writer struct {
	store   func(context.Context) (backend.RecordStore, error)
	append  func(context.Context, backend.RecordStore, []Event) error
	host    string
	log     *slog.Logger
	waiting chan pending
	failing atomic.Bool
	// refusals has a *rate.Limiter for each certificate and kind of refusal.
	refusals sync.Map
}

type pending struct {
	Event
	stored chan struct{}
}

// NewWriter returns a Writer that stores nothing before Run. host is the default of Event.From.
func NewWriter(store func(context.Context) (backend.RecordStore, error), host string, log *slog.Logger) *Writer {
	return &Writer{store: store, append: appendEvents, host: host, log: log, waiting: make(chan pending, maxWaiting)}
}

// Through makes the Writer of an MDS append through its Keeper. Call it before Run.
func (w *Writer) Through(k *Keeper) { w.append = k.append }

// AddRefusal is Add for something that was not allowed, and drops the event if there were too many of its kind. The
// kinds must be few, and not the caller's to invent.
func (w *Writer) AddRefusal(kind string, e Event, reason string) {
	limiter, _ := w.refusals.LoadOrStore([2]string{e.Certificate, kind}, rate.NewLimiter(rate.Every(refusalEvery), refusalBurst))
	if limiter.(*rate.Limiter).Allow() {
		e.Source, e.Action, e.Detail, e.Ring = System, "refused", kind+": "+reason, "refused"
		w.Add(e)
	}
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
		err = w.append(ctx, store, list)
	}
	w.failing.Store(err != nil)
	return err
}

func (w *Writer) giveUp(batch ...pending) {
	for _, p := range batch {
		w.log.Info("an event is not in the metadata", "at", p.At, "who", p.Who, "certificate", p.Certificate, "action", p.Action, "subject", p.Subject, "detail", p.Detail)
	}
}

package stream

import "sync"

// Answers writes the answers of a protocol for a Writer.
type Answers[A any] interface {
	// Send writes answers together and releases them, even if the write fails, which ends
	// the connection.
	Send([]A)
	// SendNow sends one answer on the goroutine that finished it, if that is possible without blocking. If only a part
	// fits the socket it returns Begun, and SendRest must follow.
	SendNow(A) Sending
	// SendRest sends the rest after Begun.
	SendRest(A)
}

// Sending is the result of SendNow.
type Sending uint8

const (
	// Declined means that nothing was written.
	Declined Sending = iota
	// Begun means that a part was written, and nobody else can write before SendRest.
	Begun
	// Sent means that all was written, or the write failed. The answer is released.
	Sent
)

// Writer sends the answers that are finished by goroutines other than the connection's reader. It has its own
// goroutine, which the first Begin starts, so that a peer that does not read its answers stalls only itself.
//
// Waking that goroutine costs as much as the write, and at depth 1 the peer waits for it. So if only one request is in
// flight, the goroutine that finished it sends the answer, provided that the socket has room.
type Writer[A any] struct {
	answers Answers[A]
	done    sync.WaitGroup

	mu       sync.Mutex // guards all below
	wake     sync.Cond
	inFlight int
	finished []A
	begun    []A // at most one, whose SendRest must follow
	closing  bool
	// direct says that SendNow is running. The goroutine must not start a Send meanwhile: after Begun, that would wait
	// for a SendRest which only the goroutine itself can call.
	direct bool
}

// Init must be called first.
func (w *Writer[A]) Init(answers Answers[A]) { w.answers = answers }

// Begin counts a request in flight. Finish or Drop must follow.
func (w *Writer[A]) Begin() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.wake.L == nil {
		w.wake.L = &w.mu
		w.done.Go(w.run)
	}
	w.inFlight++
}

// Finish sends the answer to a request that was begun. Any goroutine may call it; it does not
// wait for the peer.
func (w *Writer[A]) Finish(a A) {
	w.mu.Lock()
	if w.inFlight > 1 {
		w.finishLocked(&w.finished, a)
		return
	}
	w.direct = true
	w.mu.Unlock()
	sending := w.answers.SendNow(a)
	w.mu.Lock()
	w.direct = false
	switch sending {
	case Sent:
		w.inFlight--
		if w.closing || len(w.finished) > 0 {
			w.wake.Signal()
		}
		w.mu.Unlock()
	case Begun:
		w.finishLocked(&w.begun, a)
	default:
		w.finishLocked(&w.finished, a)
	}
}

// finishLocked queues an answer for the Writer's goroutine, and unlocks mu.
func (w *Writer[A]) finishLocked(list *[]A, a A) {
	*list = append(*list, a)
	w.mu.Unlock()
	w.wake.Signal()
}

// Drop ends a request that no longer needs an answer, or that the reader has answered.
func (w *Writer[A]) Drop() {
	w.mu.Lock()
	w.inFlight--
	closing := w.closing
	w.mu.Unlock()
	if closing {
		w.wake.Signal()
	}
}

// Busy says that a request was begun and is not answered yet.
func (w *Writer[A]) Busy() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.inFlight > 0
}

// run sends the answers that have finished, together, until the Writer is closed and idle.
func (w *Writer[A]) run() {
	var begun, finished []A
	for {
		w.mu.Lock()
		w.inFlight -= len(begun) + len(finished)
		clear(begun)
		clear(finished)
		for w.direct || len(w.begun)+len(w.finished) == 0 && (!w.closing || w.inFlight > 0) {
			w.wake.Wait()
		}
		begun, w.begun = w.begun, begun[:0]
		finished, w.finished = w.finished, finished[:0]
		w.mu.Unlock()
		if len(begun)+len(finished) == 0 {
			return
		}
		for _, a := range begun {
			w.answers.SendRest(a)
		}
		if len(finished) > 0 {
			w.answers.Send(finished)
		}
	}
}

// Close waits until all requests are answered. No Begin may follow.
func (w *Writer[A]) Close() {
	w.mu.Lock()
	w.closing = true
	started := w.wake.L != nil
	w.mu.Unlock()
	if started {
		w.wake.Signal()
		w.done.Wait()
	}
}

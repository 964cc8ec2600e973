package scsi

import "sync"

// rangeLock makes commands such as COMPARE AND WRITE atomic, by locking their blocks exclusively. Plain reads and writes
// take shared locks and never wait for each other, because SCSI does not define their order. Locks are granted in the
// order of arrival, so a stream of small writes cannot starve a COMPARE AND WRITE.
type rangeLock struct {
	mu            sync.Mutex // guards all below
	held, waiting lockList
	exclusive     int // the number of exclusive locks in both lists
}

// blockLock is a command's lock on the blocks [from, to). It is part of the command, so that
// locking allocates nothing.
type blockLock struct {
	from, to    uint64
	exclusive   bool
	held        bool
	command     *Command
	lock        *rangeLock
	older, next *blockLock
}

func (h *blockLock) excludes(o *blockLock) bool {
	return (h.exclusive || o.exclusive) && h.from < o.to && o.from < h.to
}

// acquire locks the blocks, or queues the command and returns false: the command is resumed, on
// another goroutine, when it has the lock.
func (l *rangeLock) acquire(c *Command) bool {
	h := &c.blocks
	h.command, h.lock = c, l
	l.mu.Lock()
	defer l.mu.Unlock()
	if h.exclusive {
		l.exclusive++
	}
	if l.exclusive > 0 && (l.held.excludes(h, nil) || l.waiting.excludes(h, nil)) {
		c.inline = false
		l.waiting.push(h)
		return false
	}
	h.held = true
	l.held.push(h)
	return true
}

// release unlocks the blocks and resumes the commands that waited for them.
func (h *blockLock) release() {
	l := h.lock
	l.mu.Lock()
	defer l.mu.Unlock()
	h.held = false
	l.held.remove(h)
	if h.exclusive {
		l.exclusive--
	}
	for w := l.waiting.first; w != nil; {
		next := w.next
		if !l.held.excludes(w, nil) && !l.waiting.excludes(w, w) {
			l.waiting.remove(w)
			w.held = true
			l.held.push(w)
			w.command.resume()
		}
		w = next
	}
}

// lockList is a list of locks, oldest first.
type lockList struct{ first, last *blockLock }

func (l *lockList) push(h *blockLock) {
	h.older, h.next = l.last, nil
	if l.last == nil {
		l.first = h
	} else {
		l.last.next = h
	}
	l.last = h
}

func (l *lockList) remove(h *blockLock) {
	if h.older == nil {
		l.first = h.next
	} else {
		h.older.next = h.next
	}
	if h.next == nil {
		l.last = h.older
	} else {
		h.next.older = h.older
	}
	h.older, h.next = nil, nil
}

// excludes says whether a lock of the list, older than until, excludes h.
func (l *lockList) excludes(h, until *blockLock) bool {
	for o := l.first; o != nil && o != until; o = o.next {
		if o.excludes(h) {
			return true
		}
	}
	return false
}

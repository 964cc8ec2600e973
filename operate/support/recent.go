package support

import (
	"bytes"
	"sync"
)

const recentBytes = 256 << 10

// RecentLog keeps the last lines that were written to it. Its methods may be called concurrently.
type RecentLog struct {
	mu   sync.Mutex
	text []byte
}

func (l *RecentLog) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, p...)
	if len(l.text) > recentBytes {
		_, l.text, _ = bytes.Cut(l.text[len(l.text)-recentBytes:], []byte("\n"))
	}
	return len(p), nil
}

func (l *RecentLog) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}

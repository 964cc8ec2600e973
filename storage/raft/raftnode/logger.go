package raftnode

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
)

// logger passes raft's messages to slog at a lower level, because elections and unreachable
// peers are ordinary events, and this project logs them itself. It passes the same message at
// most once a second.
type logger struct {
	hclog.Logger // the null logger, for the lowest levels and what raft never calls
	out          *slog.Logger
	name         string

	state *loggerState
}

type loggerState struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// maxLogKeys bounds the messages that are remembered. Raft has a fixed set of them.
const maxLogKeys = 256

// newLogger returns a logger for raft.Config.
func newLogger(out *slog.Logger) hclog.Logger {
	return &logger{Logger: hclog.NewNullLogger(), out: out, state: &loggerState{last: make(map[string]time.Time)}}
}

func (l *logger) allow(msg string) bool {
	l.state.mu.Lock()
	defer l.state.mu.Unlock()
	now := time.Now()
	if last, ok := l.state.last[msg]; ok && now.Sub(last) < time.Second {
		return false
	}
	if len(l.state.last) >= maxLogKeys {
		clear(l.state.last)
	}
	l.state.last[msg] = now
	return true
}

func (l *logger) write(level slog.Level, msg string, args []any) {
	if l.out.Enabled(context.Background(), level) && l.allow(msg) {
		l.out.Log(context.Background(), level, "raft: "+msg, args...)
	}
}

func (l *logger) Info(msg string, args ...any)  { l.write(slog.LevelDebug, msg, args) }
func (l *logger) Warn(msg string, args ...any)  { l.write(slog.LevelDebug, msg, args) }
func (l *logger) Error(msg string, args ...any) { l.write(slog.LevelInfo, msg, args) }

func (l *logger) Log(level hclog.Level, msg string, args ...any) {
	switch {
	case level >= hclog.Error:
		l.Error(msg, args...)
	case level >= hclog.Info:
		l.Info(msg, args...)
	}
}

func (l *logger) IsInfo() bool  { return l.out.Enabled(context.Background(), slog.LevelDebug) }
func (l *logger) IsWarn() bool  { return l.IsInfo() }
func (l *logger) IsError() bool { return true }

func (l *logger) With(args ...any) hclog.Logger {
	return &logger{Logger: l.Logger, out: l.out.With(args...), name: l.name, state: l.state}
}

func (l *logger) Named(name string) hclog.Logger {
	return &logger{Logger: l.Logger, out: l.out, name: name, state: l.state}
}
func (l *logger) ResetNamed(name string) hclog.Logger { return l.Named(name) }
func (l *logger) Name() string                        { return l.name }

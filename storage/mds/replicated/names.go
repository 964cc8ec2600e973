package replicated

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

// memberLogger rewrites the log messages of the raft packages, which call every peer a chunkserver, to name MDS
// instead.
func memberLogger(log *slog.Logger) *slog.Logger { return slog.New(memberNames{log.Handler()}) }

type memberNames struct{ slog.Handler }

func (h memberNames) Handle(ctx context.Context, r slog.Record) error {
	named := slog.NewRecord(r.Time, r.Level, r.Message, r.PC)
	r.Attrs(func(a slog.Attr) bool {
		named.AddAttrs(nameMember(a))
		return true
	})
	return h.Handler.Handle(ctx, named)
}

func (h memberNames) WithAttrs(attrs []slog.Attr) slog.Handler {
	return memberNames{h.Handler.WithAttrs(attrs)}
}

func (h memberNames) WithGroup(name string) slog.Handler {
	return memberNames{h.Handler.WithGroup(name)}
}

func nameMember(a slog.Attr) slog.Attr {
	switch v := a.Value.Any().(type) {
	case backend.ServerID:
		return slog.String(a.Key, names([]backend.ServerID{v}))
	case error:
		return slog.String(a.Key, strings.ReplaceAll(fmt.Sprint(v), "chunkserver ", "mds"))
	}
	return a
}

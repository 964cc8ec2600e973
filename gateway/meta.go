package gateway

import (
	"context"
	"errors"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// metaWatch records since when Meta has not answered.
type metaWatch struct{ onset.Board[struct{}, error] }

// note records the outcome of a call. Any answer ends the silence, even an error.
func (w *metaWatch) note(began time.Time, err error) {
	switch {
	case errors.Is(err, context.Canceled):
	case !errors.Is(err, backend.ErrUnreachable):
		w.OK(struct{}{})
	default:
		w.FailSince(problem.NoMDS, struct{}{}, err, began)
	}
}

// CheckMeta makes a cheap call to Meta. It returns backend.ErrUnreachable if no MDS has answered for longer than a
// failover of the backend's MDS takes.
func (g *Gateway) CheckMeta(ctx context.Context) error {
	began := time.Now()
	_, err := g.meta.ClusterID(ctx)
	g.metaWatch.note(began, err)
	if errors.Is(err, backend.ErrUnreachable) && g.metaWatch.silentFor() >= g.traits.MDSFailover {
		return err
	}
	return nil
}

func (w *metaWatch) silentFor() time.Duration {
	if f, silent := w.Get(struct{}{}); silent {
		return time.Since(f.Since)
	}
	return 0
}

// checkMetaNow updates metaWatch before a status report. If no MDS answers, it blocks for backend.CheckTimeout.
func (g *Gateway) checkMetaNow() {
	ctx, cancel := timing.Within(context.Background(), g.meta, backend.CheckTimeout)
	defer cancel()
	_ = g.CheckMeta(ctx) // metaWatch has the error
}

// troubles describes a Meta that gives no answer.
func (w *metaWatch) troubles(lacks backend.Lacks) []Trouble {
	f, silent := w.Get(struct{}{})
	if !silent {
		return nil
	}
	effect := "open volumes work, but the first write to each GiB waits"
	if lacks.WritesNeedMDS {
		effect = "the data of open volumes can be read, but writes wait"
	}
	p := problem.New(problem.NoMDS, problem.WholeCluster(), "the MDS is away").
		Explained(effect+", and nothing can be opened or created", "start the MDS, or mend the network to it ("+f.Cause.Error()+")")
	return []Trouble{troubleOf(backend.TroubleOf(p, f.Since))}
}

func (g *Gateway) times() timing.Gateway { return timing.Of(g.meta).Gateway() }

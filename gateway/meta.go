package gateway

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/problem"
)

// metaWatch knows since when Meta gives no answer.
type metaWatch struct {
	mu    sync.Mutex // guards the fields below
	since time.Time  // zero while it answers
	err   error
}

// note records the outcome of a call. Any answer ends the silence, also an error.
func (w *metaWatch) note(began time.Time, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case errors.Is(err, context.Canceled):
	case !errors.Is(err, backend.ErrUnreachable):
		w.since, w.err = time.Time{}, nil
	default:
		if w.since.IsZero() {
			w.since = began
		}
		w.err = err
	}
}

// CheckMeta asks Meta for something small. It returns backend.ErrUnreachable if no MDS answers, and has not for
// longer than a failover of the backend's MDS takes.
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
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.since.IsZero() {
		return 0
	}
	return time.Since(w.since)
}

// checkMetaNow is CheckMeta for those who look at the gateway. It takes a moment if no MDS answers.
func (g *Gateway) checkMetaNow() {
	ctx, cancel := context.WithTimeout(context.Background(), backend.CheckTimeout)
	defer cancel()
	_ = g.CheckMeta(ctx) // metaWatch has the error
}

// troubles describes a Meta that gives no answer.
func (w *metaWatch) troubles(lacks backend.Lacks) []Trouble {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil {
		return nil
	}
	effect := "open volumes work, but the first write to each GiB waits"
	if lacks.WritesNeedMDS {
		effect = "the data of open volumes can be read, but writes wait"
	}
	p := problem.New(problem.NoMDS, problem.WholeCluster(), "the MDS is away").
		Explained(effect+", and nothing can be opened or created", "start the MDS, or mend the network to it ("+w.err.Error()+")")
	return []Trouble{troubleOf(backend.TroubleOf(p, w.since))}
}

package daemon

import (
	"context"
	"errors"
	"net/url"
	"runtime/pprof"
	"strings"

	"github.com/prometheus/common/expfmt"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/web"
)

// withDiagnostics adds the views for `curve-nbd support`, which only the control socket has.
func (s *server) withDiagnostics(views web.Views) web.Views {
	return func(ctx context.Context, name string, query url.Values) (any, error) {
		var text strings.Builder
		switch name {
		case "goroutines": // without their arguments
			err := pprof.Lookup("goroutine").WriteTo(&text, 1)
			return text.String(), err
		case "settings":
			return s.config.Settings, nil
		case "log":
			if s.config.RecentLog != nil {
				return s.config.RecentLog(), nil
			}
		case "metrics":
			families, err := s.metrics.Gather()
			for _, f := range families {
				_, failed := expfmt.MetricFamilyToText(&text, f)
				err = errors.Join(err, failed)
			}
			return text.String(), err
		}
		return views(ctx, name, query)
	}
}

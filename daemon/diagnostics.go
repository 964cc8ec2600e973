package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/prometheus/common/expfmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/daemon/clusterwatch"
	"github.com/opencurve/curve-nbd/daemon/web"
)

var errNoDiagnostics = fmt.Errorf("%w: ask for goroutines, log or metrics", backend.ErrNotFound)

// diagnose returns a text for `curve-nbd support`.
func (s *server) diagnose(name string) (string, error) {
	var text strings.Builder
	switch name {
	case "goroutines": // without their arguments
		err := pprof.Lookup("goroutine").WriteTo(&text, 1)
		return text.String(), err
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
	return "", errNoDiagnostics
}

// withDiagnostics adds the views for `curve-nbd support`, which only the control socket has.
func (s *server) withDiagnostics(views web.Views) web.Views {
	return func(ctx context.Context, name string, query url.Values) (any, error) {
		if backend.RemoteCallerOf(ctx).Role != "" {
			return views(ctx, name, query)
		}
		if name == "settings" {
			return s.config.Settings, nil
		}
		if text, err := s.diagnose(name); !errors.Is(err, errNoDiagnostics) {
			return text, err
		}
		return views(ctx, name, query)
	}
}

// diagnosticsService serves the diagnostics of an MDS or a chunkserver to an admin. It also reports the server's site
// and clock to the leading MDS.
type diagnosticsService struct {
	pb.UnsafeDiagnosticsServer
	server *server
}

func (d diagnosticsService) GetDiagnostics(_ context.Context, req *pb.DiagnosticsRequest) (*pb.DiagnosticsReply, error) {
	if req.GetName() == clusterwatch.SiteName {
		at := d.server.site.Load()
		if at == nil {
			return nil, fmt.Errorf("%w: the server is still starting", backend.ErrBusy)
		}
		return &pb.DiagnosticsReply{Text: at.Encode()}, nil
	}
	if req.GetName() == clusterwatch.ClockName {
		return &pb.DiagnosticsReply{Text: time.Now().UTC().AppendFormat(nil, time.RFC3339Nano)}, nil
	}
	text, err := d.server.diagnose(req.GetName())
	return &pb.DiagnosticsReply{Text: []byte(text)}, err
}

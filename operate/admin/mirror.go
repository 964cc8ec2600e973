package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"google.golang.org/grpc"

	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/lazyimport"
)

// MirrorCall is a method of the control socket that answers with mirrors.
type MirrorCall[R any] = func(controlpb.MirrorsClient, context.Context, R, ...grpc.CallOption) (*controlpb.Document, error)

func mirrorsIn(answer *controlpb.Document, err error) (all []api.Mirror, _ error) {
	if err == nil {
		err = json.Unmarshal(answer.Json, &all)
	}
	return all, err
}

// Mirrors describes the mirror of a volume, or for "" all mirrors.
func Mirrors(ctx context.Context, gw *control.Client, volume string) ([]api.Mirror, error) {
	return mirrorsIn(gw.Mirrors().ListMirrors(ctx, &controlpb.MirrorRequest{Volume: volume}))
}

// ChangeMirror makes a call that may have to send or to discard a round, and waits as long as the gateway does.
func ChangeMirror[R any](ctx context.Context, g Gateway, volume string, call MirrorCall[R], request R) (m api.Mirror, err error) {
	err = g.attend(ctx, control.Attended{Kind: "mirror", Subject: volume}, func(ctx context.Context, gw *control.Client) error {
		all, err := mirrorsIn(call(gw.Mirrors(), ctx, request))
		if len(all) > 0 {
			m = all[0]
		}
		return err
	})
	return m, err
}

// SetMirror creates or changes a mirror. The paths in its URIs are those of this process, which reads the certificate.
func SetMirror(ctx context.Context, g Gateway, r *controlpb.SetMirrorRequest) (m api.Mirror, err error) {
	var secure client.Target
	for i, uri := range r.Url {
		t, err := lazyimport.ParseURI(uri)
		if err != nil {
			return m, fmt.Errorf("--to: %w", err)
		}
		secure.Encrypted, secure.Certificates = secure.Encrypted || t.Encrypted, cmp.Or(secure.Certificates, t.Certificates)
		t.Certificates = ""
		r.Url[i] = lazyimport.URI(t)
	}
	if secure.Encrypted {
		if r.Certificate, r.Key, r.Authority, err = secure.Credentials(); err != nil {
			return m, err
		}
	}
	return ChangeMirror(ctx, g, strings.Join(r.Volumes, " "), controlpb.MirrorsClient.SetMirror, r)
}

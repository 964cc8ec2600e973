package control

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
)

// AddViews has the server answer the call of views.proto with the JSON of view's result. Call it before Serve.
func (s *Server) AddViews(view func(ctx context.Context, name string, query url.Values) (any, error)) {
	controlpb.RegisterViewsServer(s, &viewService{view: view})
}

type viewService struct {
	controlpb.UnsafeViewsServer
	view func(context.Context, string, url.Values) (any, error)
}

func (s *viewService) GetView(ctx context.Context, req *controlpb.ViewRequest) (*controlpb.Document, error) {
	query, err := url.ParseQuery(req.GetQuery())
	if err != nil {
		return nil, fmt.Errorf("%w: %v", backend.ErrInvalid, err)
	}
	return document(s.view(ctx, req.GetName(), query))
}

// View decodes the JSON of GET /api/v1/NAME?QUERY.
func (c *Client) View(ctx context.Context, name string, query url.Values, into any) error {
	doc, err := controlpb.NewViewsClient(c.conn).GetView(ctx, &controlpb.ViewRequest{Name: name, Query: query.Encode()})
	if err != nil {
		return err
	}
	return json.Unmarshal(doc.GetJson(), into)
}

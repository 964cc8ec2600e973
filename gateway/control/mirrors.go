package control

import "github.com/opencurve/curve-nbd/gateway/control/controlpb"

// AddMirrors serves the calls of Client.Mirrors. Call it before Serve.
func (s *Server) AddMirrors(service controlpb.MirrorsServer) {
	controlpb.RegisterMirrorsServer(s, service)
}

// Mirrors has the calls about volumes at a second site.
func (c *Client) Mirrors() controlpb.MirrorsClient { return controlpb.NewMirrorsClient(c.conn) }

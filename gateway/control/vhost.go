package control

import "github.com/opencurve/curve-nbd/gateway/control/controlpb"

// AddVhost passes the calls of Client.Vhost to sockets. Call it before Serve.
func (s *Server) AddVhost(sockets controlpb.VhostServer) {
	controlpb.RegisterVhostServer(s, sockets)
}

// Vhost has the calls about vhost-user sockets.
func (c *Client) Vhost() controlpb.VhostClient { return controlpb.NewVhostClient(c.conn) }

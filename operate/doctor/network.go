package doctor

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
)

const (
	// questionTimeout bounds each question to a server. It is above the time that a server tries to connect back.
	questionTimeout = 6 * time.Second
	// largeProbe fills several packets of any MTU.
	largeProbe = 128 << 10
	// maxSkew is the difference between clocks that causes a warning. NTP keeps them far closer.
	maxSkew = 2 * time.Second
	// parallel is how many servers are asked at once.
	parallel = 32
)

// Server is an MDS or a chunkserver.
type Server struct {
	ID   string
	Role pki.Role
	// Addresses has the address of its gRPC service, and for a chunkserver also its raft address.
	Addresses []string
}

// Network checks the paths between this machine and each server, their clocks and their certificates. One server
// of each machine connects back to the addresses in own. Findings that are OK are summed up in one for each check.
func Network(ctx context.Context, links *pki.Links, servers []Server, own []string) Report {
	reports := make([]Report, len(servers))
	asked := map[string]bool{}
	var asking errgroup.Group
	asking.SetLimit(parallel)
	for i, s := range servers {
		back, host := own, endpoint.Host(s.Addresses[0])
		if asked[host] {
			back = nil
		}
		asking.Go(func() error {
			reports[i] = s.examine(ctx, links, back)
			return nil
		})
		asked[host] = true
	}
	_ = asking.Wait() // failures are findings
	return sumUp(slices.Concat(reports...))
}

// sumUp replaces equal findings that are OK by one, whose text ends with their number.
func sumUp(all Report) (sum Report) {
	count := map[Finding]int{}
	for _, f := range all {
		count[f]++
		if count[f] == 1 {
			sum = append(sum, f)
		}
	}
	for i, f := range sum {
		if f.Level == OK {
			sum[i].What = fmt.Sprintf("%s: %d", f.What, count[f])
		}
	}
	return sum
}

func (s Server) examine(ctx context.Context, links *pki.Links, own []string) (r Report) {
	for _, address := range s.Addresses {
		r = append(r, s.reach(ctx, address))
	}
	if r[0].Level != OK {
		return r
	}
	conn, err := endpoint.Connect(links, s.Role, s.Addresses[0])
	if err != nil {
		return append(r, s.unanswered(err))
	}
	defer conn.Close()
	probe := func(request *pb.ProbeRequest) (*pb.ProbeReply, error) {
		ctx, cancel := context.WithTimeout(ctx, questionTimeout)
		defer cancel()
		return pb.NewNetworkClient(conn).Probe(ctx, request)
	}
	r = append(r, s.certificate(ctx, links)...)
	sent := time.Now()
	reply, err := probe(&pb.ProbeRequest{})
	if err != nil {
		return append(r, s.unanswered(err))
	}
	r = append(r, s.clock(sent, time.Unix(0, reply.NowNs), time.Now()))
	if reply, err = probe(&pb.ProbeRequest{Connect: own}); err != nil {
		return append(r, s.unanswered(err))
	}
	r = append(r, s.reachedBack(own, reply.Failures)...)
	_, err = probe(&pb.ProbeRequest{Padding: make([]byte, largeProbe)})
	switch {
	case status.Code(err) == codes.DeadlineExceeded && s.stillAnswers(ctx, links):
		return append(r, found("MTU", "%s answers small packets, but large ones are lost", endpoint.Host(s.Addresses[0])).
			but(Failed, "give both machines and the switches between them the same MTU"))
	case err != nil:
		return append(r, s.unanswered(err))
	}
	return append(r, found("MTU", "servers that exchange full-size packets with this machine"))
}

// stillAnswers distinguishes the loss of large packets from a server that has stopped. It needs a new connection,
// because a lost packet blocks everything behind it.
func (s Server) stillAnswers(ctx context.Context, links *pki.Links) bool {
	conn, err := endpoint.Connect(links, s.Role, s.Addresses[0])
	if err != nil {
		return false
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, questionTimeout)
	defer cancel()
	_, err = pb.NewNetworkClient(conn).Probe(ctx, &pb.ProbeRequest{})
	return err == nil
}

func (s Server) reach(ctx context.Context, address string) Finding {
	conn, err := (&net.Dialer{Timeout: questionTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return found("ports out", "this machine cannot reach %s (%v)", s.ID, err).but(Failed, "start that server or see its log, or open the port in the firewalls")
	}
	conn.Close()
	return found("ports out", "ports of servers that this machine reaches")
}

func (s Server) reachedBack(own, failures []string) (r Report) {
	for i, why := range failures[:min(len(failures), len(own))] {
		if why == "" {
			r = append(r, found("ports in", "connections that the cluster's machines made to the ports of this machine"))
		} else {
			r = append(r, found("ports in", "%s cannot reach %s (%s)", endpoint.Host(s.Addresses[0]), own[i], why).
				but(Failed, "open the port in the firewalls, and use an address that the other machines can resolve and reach"))
		}
	}
	return r
}

func (s Server) unanswered(err error) Finding {
	switch unchecked := found("probe", "clocks, MTU and incoming ports were not checked with %s", s.ID); status.Code(err) {
	case codes.Unimplemented:
		return unchecked.but(Warning, "upgrade that server")
	case codes.PermissionDenied:
		return unchecked.but(Warning, "use a certificate of the role admin")
	}
	return found("probe", "%s accepts connections but does not answer (%s)", s.ID, status.Convert(err).Message()).but(Failed, "see its log, and compare the MTUs")
}

// clock compares the time of a server with the interval in which it was read, so a slow answer is no skew.
func (s Server) clock(sent, theirs, received time.Time) Finding {
	if skew := max(sent.Sub(theirs), theirs.Sub(received)); skew > maxSkew {
		return found("clocks", "the clock of %s differs from this machine's by %v", endpoint.Host(s.Addresses[0]), skew.Round(time.Second)).
			but(Warning, "run NTP on all machines, because schedules, tokens and certificates go by the clock")
	}
	return found("clocks", "servers whose clock is within %v of this machine's", maxSkew)
}

func (s Server) certificate(ctx context.Context, links *pki.Links) Report {
	const check = "certificates"
	if links == nil {
		return Report{found(check, "TLS is off").but(Warning, "anyone who reaches a server can change every volume; turn TLS on")}
	}
	ctx, cancel := context.WithTimeout(ctx, questionTimeout)
	defer cancel()
	switch shown := links.Shown(ctx, s.Role, s.Addresses[0]); {
	case shown == nil: // the probe says why
		return nil
	case links.LockedOut(shown) != "":
		return Report{found(check, "the certificate of %s %s", s.ID, links.LockedOut(shown)).but(Failed, "join its machine again with a new token")}
	case pki.Expiry(shown, time.Now()) != "":
		return Report{found(check, "the certificate of %s %s", s.ID, pki.Expiry(shown, time.Now())).but(Failed, pki.RenewalHelp)}
	}
	return Report{found(check, "servers whose certificate is valid and renewed in time")}
}

package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/backend/topology"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
)

// certificatePoll is how often a server that waits for its first certificate looks for it.
const certificatePoll = 50 * time.Millisecond

// linkFlags are what every command takes that speaks with the servers of a cluster.
func linkFlags() []cli.Flag { return []cli.Flag{linkModeFlag(), tlsDirFlag()} }

func linkModeFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "tls", Usage: "encrypt between the servers of a cluster, and let in only those with a certificate: `off|accept|require`",
		Value: string(identity.ModeRequire), EnvVars: cmdline.Env("tls"),
	}
}

func linkMode(ctx *cli.Context) identity.Mode { return identity.Mode(ctx.String("tls")) }

// commandLinks are those of a command, which is over before a certificate is. They are nil without TLS.
func commandLinks(ctx *cli.Context) (*identity.Links, error) {
	mode, dir := commandTLS(ctx)
	links, err := identity.CommandLinks(dir, mode)
	if errors.Is(err, identity.ErrNoCertificate) {
		err = fmt.Errorf("%w: cannot ask an MDS: %w: run this where one runs, or get a certificate there with `curve-nbd cert server NAME --role admin`; if all MDS are lost, put the backup of their --tls-dir here; a cluster without TLS needs --tls off",
			backend.ErrUnreachable, err)
	}
	return links, err
}

// commandTLS is what the flags say, or else the cluster in --dir, if the command is about that.
func commandTLS(ctx *cli.Context) (mode identity.Mode, dir string) {
	mode, dir = linkMode(ctx), ctx.String("tls-dir")
	if len(ctx.StringSlice("mds")) > 0 || ctx.String("dir") == "" {
		return mode, dir
	}
	itsMode, itsDir, err := clusterOf(ctx).TLS()
	if err == nil && !ctx.IsSet("tls") {
		mode = itsMode
	}
	if err == nil && !ctx.IsSet("tls-dir") {
		dir = itsDir
	}
	return mode, dir
}

// dialMeta returns a client of the MDS at addresses, for a command.
func dialMeta(ctx *cli.Context, addresses []string) (*remote.Meta, error) {
	links, err := commandLinks(ctx)
	if err != nil {
		return nil, err
	}
	return remote.DialMeta(addresses, remote.MetaOptions{Dialer: links.Dial(identity.MDS)})
}

// serverLinks returns the links of a server, nil without TLS. mds are those of its cluster: none for the
// first MDS, which makes the authority. Other servers join with their token, or wait for an MDS that shares
// their directory, until ctx ends.
func serverLinks(ctx context.Context, flags *cli.Context, role identity.Role, mds []string, log *slog.Logger) (*identity.Links, error) {
	mode, dir := linkMode(flags), flags.String("tls-dir")
	if err := mode.Check(); err != nil {
		return nil, err
	}
	if mode != identity.ModeRequire {
		log.Warn(tlsWarning(string(mode)))
	}
	if mode == identity.ModeOff {
		return nil, nil
	}
	o := identity.Options{Role: role, Name: certificateName(hostName()), Logger: log}
	if names := flags.StringSlice("tls-names"); role == identity.Gateway { // it shows the same certificate to NBD clients
		o.Hosts = func() []string { return hostsOf([]net.Addr{&net.TCPAddr{IP: net.IPv4zero}}, names) }
	}
	if err := foundOrJoin(ctx, flags, mds, o); err != nil {
		return nil, err
	}
	var say sync.Once
	for {
		links, err := identity.OpenLinks(dir, mode, o)
		if !errors.Is(err, identity.ErrNoCertificate) {
			return links, err
		}
		err = fmt.Errorf("%w: start the MDS, if it belongs on this machine. If not, run `curve-nbd token create --role %s` on its machine, and give the token here with --token", err, role)
		say.Do(func() { log.Warn("waiting for a certificate", "error", err) })
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w (%w)", backend.ErrUnreachable, err, ctx.Err())
		case <-time.After(certificatePoll):
		}
	}
}

func foundOrJoin(ctx context.Context, flags *cli.Context, mds []string, o identity.Options) error {
	dir := flags.String("tls-dir")
	token, err := tokenOf(flags)
	switch {
	case err != nil:
		return err
	case token != "" && len(mds) == 0:
		return usage.Errorf("--token is for joining a cluster: name one of its MDS with --join HOST:PORT")
	case token != "":
		return identity.Join(ctx, dir, token, mds, o)
	case len(mds) > 0:
		return nil
	}
	made, err := identity.Found(dir)
	if err != nil {
		return fmt.Errorf("certificates of the cluster: %w (--tls-dir)", err)
	}
	if made {
		o.Logger.Info("made a new authority for certificates: back it up; servers on other machines join with `curve-nbd token create`", "directory", dir)
	}
	return nil
}

// tlsWarning says what a value of --tls means, "" if it lets no stranger in.
func tlsWarning(mode string) string {
	if mode == "" || mode == string(identity.ModeRequire) {
		return ""
	}
	return fmt.Sprintf("--tls %s: whoever reaches a server of the cluster can read and change every volume", mode)
}

// unprotected tries each server as a stranger would, and returns those that answer.
func unprotected(ctx context.Context, status topology.Status) []string {
	if status.Err != nil {
		return nil // the operator has waited long enough
	}
	ctx, cancel := context.WithTimeout(ctx, backend.CheckTimeout)
	defer cancel()
	open := make([]string, len(status.MDS)+len(status.Chunkservers))
	var trying sync.WaitGroup
	try := func(i int, id, address string) {
		trying.Go(func() {
			if identity.AnswersStrangers(ctx, address) {
				open[i] = id
			}
		})
	}
	for i, m := range status.MDS {
		try(i, m.ID, m.Address)
	}
	for i, c := range status.Chunkservers {
		try(len(status.MDS)+i, c.ID, c.Address)
	}
	trying.Wait()
	return slices.DeleteFunc(open, func(id string) bool { return id == "" })
}

// inBackground runs do until stop, which waits for it.
func inBackground(do func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { do(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// followCertificates runs follow until the server stops.
func (s *server) followCertificates(follow func(context.Context)) {
	stop := inBackground(follow)
	s.running.push("certificates", closeTimeout, func(context.Context) error {
		stop()
		return nil
	})
}

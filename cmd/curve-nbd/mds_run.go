package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/disk"
	"github.com/opencurve/curve-nbd/backend/identity"
	"github.com/opencurve/curve-nbd/backend/mds"
	"github.com/opencurve/curve-nbd/backend/mds/replicated"
	metastore "github.com/opencurve/curve-nbd/backend/mds/store"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
)

func runMDS(ctx *cli.Context) error {
	if _, err := cmdline.Arguments(ctx); err != nil {
		return err
	}
	return runServer(ctx, func(s *server) error {
		opts, err := mdsOptions(ctx)
		if err != nil {
			return err
		}
		opts.Log = s.log
		if err := checkMDSAddresses(ctx.StringSlice("join")); err != nil {
			return err
		}
		links, err := serverLinks(s.starting, ctx, identity.MDS, ctx.StringSlice("join"), s.log)
		if err != nil {
			return err
		}
		opts.Sign = links.Signer()
		on, err := listenTCP(ctx.String("listen"))
		if err != nil {
			return fmt.Errorf("--listen: %w", err)
		}
		var tokens tokenSpender
		members, clients := replicated.Split(links.ListenAsMDS(on, tokens.spend))
		terms, member, err := openMDS(s, opts, links, members)
		if err != nil {
			return errors.Join(err, clients.Close())
		}
		tokens.terms.Store(terms)
		s.followCertificates(func(ctx context.Context) { links.Follow(ctx, member.Others) })
		server := mds.NewServerOf(member.Cluster(), terms.Current)
		pb.RegisterMembersServer(server, member.Service())
		s.run("mds", clients, server.Serve, server.Shutdown)
		s.running.push("leadership", closeTimeout, func(ctx context.Context) error {
			// Clients go to the next leader before this one ends. Alone, there is none.
			if _, err := member.HandOver(ctx, 0); err != nil && !errors.Is(err, backend.ErrBusy) {
				s.log.Warn("the leadership was not handed over", "error", err)
			}
			return nil
		})
		if err := member.Ready(s.starting); err != nil {
			return inDataDir(ctx, err)
		}
		if err := startBackups(s, member); err != nil {
			return err
		}
		s.unwell = member.Trouble
		s.lines = append(s.lines, [2]string{"mds", on.Addr().String()})
		return s.startHTTPOn(ctx.String("http-listen"))
	})
}

// openMDS starts the member of the group whose directory --data-dir is, and has it stopped.
func openMDS(s *server, opts mds.Options, links *identity.Links, members net.Listener) (*mds.Terms, *replicated.Member, error) {
	ctx := s.ctx
	address, err := mdsAddress(ctx, members.Addr())
	if err == nil {
		err = claimDir(ctx.String("data-dir"), replicated.FileName, replicated.LogName, replicated.PulledName)
	}
	if err != nil {
		return nil, nil, errors.Join(err, members.Close())
	}
	terms := new(mds.Terms)
	chunks := remote.NewChunks(termResolver{terms}, remote.Options{Client: "mds " + hostName(), Dial: links.Dial(identity.Chunkserver), Logger: s.log})
	keep := ctx.Duration("recycle-keep")
	if keep == 0 {
		keep = mds.PurgeAtOnce
	}
	opts.Chunks, opts.Snapshots = chunks, chunks
	var member *replicated.Member
	opened := make(chan struct{})
	defer close(opened)
	opts.Replaced = func(why error) {
		<-opened
		member.GiveUp(why)
	}
	opts.Survey = func(ctx context.Context, id backend.ServerID) (backend.Report, error) {
		status, err := chunks.ServerStatus(ctx, id)
		return status.ToBackend(), err
	}
	terms.Open = func(db metastore.Store) (*mds.MDS, error) {
		m, err := mds.New(db, opts)
		if err == nil {
			m.StartPurger(mds.PurgeOptions{Keep: keep, Delete: chunks.Delete})
		}
		return m, err
	}
	member, err = replicated.Open(s.starting, ctx.String("data-dir"), replicated.Options{
		Address: address, Links: members, Dial: links.Dial(identity.MDS), Join: ctx.StringSlice("join"), Begin: terms.Begin,
		Failed: func(err error) { s.report("mds", err) }, Metrics: s.metrics, Logger: s.log,
	})
	if err != nil {
		return nil, nil, errors.Join(inDataDir(ctx, err), chunks.Close())
	}
	terms.Await = member.Await
	s.running.push("metadata", closeTimeout, func(context.Context) error { return errors.Join(member.Close(), chunks.Close()) })
	return terms, member, nil
}

func inDataDir(ctx *cli.Context, err error) error {
	return fmt.Errorf("data directory %s: %w", ctx.String("data-dir"), err)
}

// mdsAddress is where others find this MDS. One that is alone may listen on all addresses without
// saying which one they can use.
func mdsAddress(ctx *cli.Context, on net.Addr) (string, error) {
	if tcp, ok := on.(*net.TCPAddr); ok && tcp.IP.IsUnspecified() && ctx.String("advertise") == "" && len(ctx.StringSlice("join")) == 0 {
		return on.String(), nil
	}
	return advertised("advertise", ctx.String("advertise"), on)
}

// claimDir makes a directory, or takes one that holds no more than the named
// files. backend.ErrInvalid.
func claimDir(dir string, names ...string) error {
	if err := os.MkdirAll(dir, 0o700); errors.Is(err, unix.ENOTDIR) || errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("data directory %s: %w: it is a file: give a directory", dir, backend.ErrInvalid)
	} else if err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	for _, e := range entries {
		if name := e.Name(); name != "lost+found" && !slices.Contains(names, name) {
			return fmt.Errorf("data directory %s: %w: it holds %s, which is not the MDS's; give an empty or new directory", dir, backend.ErrInvalid, name)
		}
	}
	// The name of a new directory is durable before anything in it is.
	if err := disk.OS().SyncDir(filepath.Dir(filepath.Clean(dir))); err != nil {
		return fmt.Errorf("data directory %s: %w", dir, err)
	}
	return nil
}

// tokenSpender uses up tokens in the MDS of this process, while it leads.
type tokenSpender struct{ terms atomic.Pointer[mds.Terms] }

func (s *tokenSpender) spend(ctx context.Context, id string, key [sha256.Size]byte) error {
	terms := s.terms.Load()
	if terms == nil {
		return errors.New("it is still starting")
	}
	m, err := terms.Current(ctx)
	if err != nil {
		return err
	}
	return m.SpendToken(ctx, id, key)
}

// termResolver finds chunkservers in the MDS of this process, while it leads.
type termResolver struct{ terms *mds.Terms }

// Server implements remote.Resolver.
func (r termResolver) Server(ctx context.Context, id backend.ServerID) (backend.ServerInfo, error) {
	m, err := r.terms.Current(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	servers, err := m.Servers(ctx)
	if err != nil {
		return backend.ServerInfo{}, err
	}
	for _, s := range servers {
		if s.ID == id {
			return s, nil
		}
	}
	return backend.ServerInfo{}, fmt.Errorf("%w: no %v", backend.ErrNotFound, id)
}

// Copyset implements remote.Resolver.
func (r termResolver) Copyset(ctx context.Context, id backend.CopysetID) (backend.Copyset, error) {
	m, err := r.terms.Current(ctx)
	if err != nil {
		return backend.Copyset{}, err
	}
	return m.Copyset(ctx, id)
}

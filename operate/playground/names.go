package playground

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"syscall"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
)

// The directory has mds1, cs1 and so on. The cluster may call them otherwise: after a restore of the metadata,
// new servers get higher numbers, such as cs1004. People see those in `cluster status`, so commands take both.

// members is file.selection, which also knows the cluster's names if an MDS answers.
func (f *file) members(ctx context.Context, ids []string) ([]*member, error) {
	found, err := f.selection(ids)
	if !errors.Is(err, backend.ErrNotFound) {
		return found, err
	}
	meta, failed := f.dial()
	if failed != nil {
		return nil, err
	}
	defer meta.Close()
	ctx, cancel := context.WithTimeout(ctx, namesTimeout)
	defer cancel()
	addresses := addressesByName(ctx, meta)
	own := slices.Clone(ids)
	for i, id := range ids {
		for _, m := range f.Members {
			if addresses[id] == m.Address {
				own[i] = m.ID
			}
		}
	}
	if found, other := f.selection(own); other == nil {
		return found, nil
	}
	return nil, err
}

// namesTimeout bounds the call that asks the MDS for the servers' names.
const namesTimeout = reportTime

func addressesByName(ctx context.Context, meta *remote.Meta) map[string]string {
	addresses := map[string]string{}
	if servers, err := meta.Servers(ctx); err == nil {
		for _, s := range servers {
			addresses[s.ID.Name()] = s.Address
		}
	}
	if all, err := meta.MDS(ctx); err == nil {
		for _, m := range all {
			addresses[mdsName(m.ID)] = m.Address
		}
	}
	return addresses
}

func mdsName(id backend.ServerID) string { return fmt.Sprintf("mds%d", id) }

// basePort is the first of the cluster's ports.
func (f *file) basePort() int {
	_, port, _ := net.SplitHostPort(f.of(roleMDS)[0].Address) // decode has checked it
	first, err := strconv.Atoi(port)
	if err != nil {
		return DefaultPort
	}
	return first
}

// leave forgets the MDS that were removed from the cluster. Their directories stay.
func (s *starter) leave(ctx context.Context) error {
	meta, err := s.file.dial()
	if err != nil {
		return err
	}
	defer meta.Close()
	ctx, cancel := context.WithTimeout(ctx, namesTimeout)
	defer cancel()
	all, err := meta.MDS(ctx)
	if err != nil || len(all) == 0 {
		return fmt.Errorf("ask which MDS were removed: %w", cmp.Or(err, backend.ErrNotSupported))
	}
	removed := func(m member) bool {
		return m.Role == roleMDS && !slices.ContainsFunc(all, func(one backend.MDSInfo) bool { return one.Address == m.Address })
	}
	for _, m := range s.file.Members {
		if removed(m) && m.Process.Alive() { // it has not noticed yet
			if err := s.stop(ctx, s.file, syscall.SIGTERM, m.ID); err != nil {
				return err
			}
		}
	}
	s.file.Members = slices.DeleteFunc(s.file.Members, removed)
	return nil
}

package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/mds/backup"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
	metastore "github.com/opencurve/curve-nbd/storage/mds/store"
)

// probeTimeout is how long a restore waits for an answer when it checks that no MDS of the cluster is running.
const probeTimeout = 2 * time.Second

// silentFor is how long the chunkservers must have had no answer from any MDS before a restored MDS may replace them.
// They ask every second.
const silentFor = 5 * time.Second

// RestoreOptions applies to RestoreMDS and RebuildMDS. Both refuse, with backend.ErrBusy, while an MDS of the cluster runs.
type RestoreOptions struct {
	// DataDir gets the metadata. It is new or empty.
	DataDir string
	// MDS has further addresses at which no MDS may run.
	MDS []string
	// Links returns the certificates for connections, nil without TLS. A backup can be restored without them, if
	// nothing listens at the addresses of its MDS.
	Links func() (*pki.Links, error)
	Notes Notes
}

func (o RestoreOptions) path() string { return filepath.Join(o.DataDir, replicated.FileName) }

// RestoreMDS makes the directory of an MDS from a backup, or from the directory of a stopped MDS. It returns the time
// of the metadata.
func RestoreMDS(ctx context.Context, from string, o RestoreOptions) (at time.Time, err error) {
	if info, err := os.Stat(from); err == nil && info.IsDir() {
		return o.restoreDirectory(ctx, from)
	}
	b, err := backup.Open(from)
	if err != nil {
		return at, err
	}
	defer b.Close()
	if err := o.checkNoMDSRuns(ctx, b.Cluster, b.Members); err != nil {
		return at, err
	}
	return b.At, backup.Restore(b, o.path(), time.Now())
}

func (o RestoreOptions) restoreDirectory(ctx context.Context, dir string) (at time.Time, err error) {
	file := filepath.Join(dir, replicated.FileName)
	info, err := os.Stat(file)
	if err != nil {
		return at, fmt.Errorf("%w: %v: give a backup, or the directory of an MDS", backend.ErrInvalid, err)
	}
	state, err := metastore.OpenState(file)
	if err != nil {
		return at, err
	}
	defer state.Close()
	if err := o.checkAbandoned(ctx, state); err != nil {
		return at, err
	}
	return info.ModTime(), backup.RestoreCopy(info.ModTime(), o.path(), time.Now(), func(w io.Writer) error {
		_, err := state.WriteTo(w)
		return err
	})
}

// checkAbandoned calls awaitSilence for a metadata file. The file does not name the MDS, so their addresses come from
// the chunkservers that it lists.
func (o RestoreOptions) checkAbandoned(ctx context.Context, state *metastore.State) error {
	var cluster string
	var addresses []string
	err := state.View(ctx, func(tx metastore.Txn) error {
		servers, err := metastore.Servers(tx)
		for _, s := range servers {
			addresses = append(addresses, s.Address)
		}
		if err == nil {
			cluster, err = metastore.ClusterID(tx)
		}
		return err
	})
	if err != nil {
		return err
	}
	links, err := o.Links()
	if err != nil {
		return err
	}
	return o.awaitSilence(ctx, cluster, addresses, remote.FindCopies(ctx, addresses, links.Dial(pki.Chunkserver)))
}

// checkNoMDSRuns refuses to restore the metadata of a cluster that has an MDS: that would be a split brain.
func (o RestoreOptions) checkNoMDSRuns(ctx context.Context, cluster string, members []string) error {
	if err := endpoint.CheckMDS(o.MDS); err != nil {
		return err
	}
	for _, address := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(o.MDS, members)))) {
		if listens, err := o.checkCanAsk(ctx, address); err != nil {
			return err
		} else if !listens {
			continue
		}
		meta, err := DialMeta([]string{address}, o.Links)
		if err != nil {
			continue // nobody can have this address
		}
		asking, cancel := context.WithTimeout(ctx, probeTimeout)
		source, err := meta.MetadataSource(asking)
		for err != nil && waits.Sleep(asking, probeTimeout/10) {
			source, err = meta.MetadataSource(asking)
		}
		cancel()
		_ = meta.Close()
		if err != nil && !isOtherServer(ctx, address) {
			return fmt.Errorf("%w: a server at %s takes connections, but does not say whether it is an MDS of this cluster (%v): stop it, or try again", backend.ErrBusy, address, err)
		} else if err == nil && source.Cluster == cluster {
			return fmt.Errorf("%w: mds%d of this cluster runs at %s: to add an MDS, start one with --join %s; to go back to a copy, stop all MDS first",
				backend.ErrBusy, source.ID, source.Address, source.Address)
		}
	}
	return ctx.Err() // a cancelled probe proves nothing
}

// checkCanAsk reports whether a server listens at address. It fails if this machine has no certificate to ask that
// server, since it may be an MDS.
func (o RestoreOptions) checkCanAsk(ctx context.Context, address string) (listens bool, err error) {
	asking, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := endpoint.AnyMDSListens(asking, []string{address}); err != nil {
		if !errors.Is(err, syscall.ECONNREFUSED) { // a restore is for machines that are lost, so this must pass
			o.Notes.add("warning: %s cannot be reached from here: make sure that no MDS runs there", address)
		}
		return false, nil
	}
	links, err := o.Links()
	if links != nil {
		var conn net.Conn
		if conn, err = links.Dial(pki.MDS)(asking, address); err == nil {
			conn.Close()
		}
	}
	if err == nil {
		return true, nil
	}
	return true, fmt.Errorf("%w: an MDS of this cluster may run at %s (%v): stop it; if it is something else, use --tls off", backend.ErrBusy, address, err)
}

// isOtherServer reports whether a server that has not answered as an MDS reacts to an HTTP/2 preface. Any reply or
// hang-up shows a live process of another kind. Silence may be a hung MDS.
func isOtherServer(ctx context.Context, address string) bool {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", address)
	if err != nil {
		return errors.Is(err, syscall.ECONNREFUSED)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(probeTimeout / 10))
	_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n") // the read has the same error
	_, err = conn.Read(make([]byte, 1))
	return !errors.Is(err, os.ErrDeadlineExceeded)
}

// RebuildMDS makes the directory of an MDS from the newest intact copy of the metadata that the chunkservers have, and
// returns that copy. copies is what remote.FindCopies has found at addresses. beforeRestore selects the copies from
// before a restore that nobody has accepted.
func RebuildMDS(ctx context.Context, addresses []string, copies remote.Copies, beforeRestore bool, o RestoreOptions) (used remote.MetadataCopy, err error) {
	candidates := slices.DeleteFunc(slices.Clone(copies.Found), func(c remote.MetadataCopy) bool { return c.Replaced != beforeRestore })
	if len(candidates) == 0 {
		return used, fmt.Errorf("%w: no chunkserver that answers has such a copy of the metadata: name others, or restore a backup with `curve-nbd mds restore`", backend.ErrNotFound)
	}
	if err := checkOneCluster(candidates); err != nil {
		return used, err
	}
	if err := o.awaitSilence(ctx, candidates[0].Cluster, addresses, copies); err != nil {
		return used, err
	}
	if i := slices.IndexFunc(copies.Found, func(c remote.MetadataCopy) bool { return !c.Replaced }); beforeRestore && i >= 0 {
		o.Notes.add("the present metadata (volumes: %d) are left behind: volumes that were created, and parts that were written for the first time, after %s are lost. "+
			"To keep those metadata, rebuild them into another directory first, without --before-restore",
			copies.Found[i].Volumes, candidates[0].At.Format(time.RFC3339))
	}
	var failed []error
	for _, c := range candidates {
		err := backup.RestoreCopy(c.At, o.path(), time.Now(), func(w io.Writer) error { return c.Fetch(ctx, w) })
		if err == nil || errors.Is(err, backend.ErrExists) || ctx.Err() != nil {
			return c, err
		}
		o.Notes.add("the copy of %s cannot be used: %v", c.Server.Name(), err)
		failed = append(failed, err)
	}
	return used, fmt.Errorf("no copy of the metadata can be used: %w", errors.Join(failed...))
}

// awaitSilence is checkNoMDSRuns, and then waits until the chunkservers have missed all MDS for silentFor: an MDS
// may run where this machine does not reach it.
func (o RestoreOptions) awaitSilence(ctx context.Context, cluster string, addresses []string, copies remote.Copies) error {
	if err := o.checkNoMDSRuns(ctx, cluster, copies.MDS); err != nil {
		return err
	}
	if copies.Heard == 0 || copies.Heard >= silentFor {
		return nil
	}
	wait := silentFor - copies.Heard
	o.Notes.add("an MDS answered %s a moment ago: waiting %v, to see that none lives", copies.HeardBy.Name(), wait.Round(100*time.Millisecond))
	if !waits.Sleep(ctx, wait) {
		return ctx.Err()
	}
	links, err := o.Links()
	if err != nil {
		return err
	}
	copies = remote.FindCopies(ctx, addresses, links.Dial(pki.Chunkserver))
	if copies.Heard > 0 && copies.Heard < silentFor {
		return fmt.Errorf("%w: an MDS has answered %s %s ago: stop all MDS first; to add one, start it with --join", backend.ErrBusy, copies.HeardBy.Name(), copies.Heard.Round(100*time.Millisecond))
	}
	return ctx.Err()
}

// checkOneCluster refuses to choose between clusters.
func checkOneCluster(found []remote.MetadataCopy) error {
	for _, c := range found {
		if c.Cluster != found[0].Cluster {
			return fmt.Errorf("%w: the chunkservers at %s and %s belong to different clusters: name those of one", backend.ErrInvalid, found[0].Address, c.Address)
		}
	}
	return nil
}

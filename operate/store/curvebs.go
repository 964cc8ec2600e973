package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// openCurveBS connects first, so that a wrong address or user leaves no data directory behind.
func openCurveBS(ctx context.Context, c Config, tls pki.Config, log *slog.Logger) (*Store, error) {
	o := *c.CurveBS
	records := new(prefixedRecords) // no record is asked for before the store is returned
	o.Owner, o.Log, o.Records = c.Owner, log, records
	if c.ReadOnly { // even the check that a snapshot server belongs to the cluster writes to the MDS
		o.SnapshotServers = nil
	}
	cluster, about, err := ConnectCurveBS(ctx, o)
	if err != nil {
		return nil, err
	}
	home, err := openRecordHome(ctx, c, tls, log)
	if err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	*records = prefixedRecords{home.Meta, recordPrefix(about.ClusterID)}
	about.Attachments = attachmentsAt(home.Cluster, records.prefix)
	if o.Unfenced {
		log.Warn("--curve-unfenced: writes carry no epoch, so a gateway that has lost a volume can still overwrite it. Use each volume on one machine only")
	}
	if c.RecycleKeep != 0 {
		log.Warn("--recycle-keep does not apply to CurveBS, whose MDS empties its recycle bin")
	}
	log.Info("serving the volumes of a CurveBS cluster", "mds", o.MDS, "user", o.User, "cluster", about.ClusterID, "release", about.Release)
	return &Store{
		Meta: cluster.Meta(), Chunks: cluster.Chunks(), Dir: home.Dir, Curve: cluster, CurveInfo: &about, Links: home.Links, home: home,
		Close: func() error { return errors.Join(cluster.Close(), home.Close()) },
	}, nil
}

// AlsoCurveBS returns a further client of CurveBS, whose records are where the store has its own.
func (s *Store) AlsoCurveBS(ctx context.Context, o curvebs.Options) (*curvebs.Cluster, gateway.CurveBS, error) {
	home := cmp.Or(s.home, s)
	records := &prefixedRecords{store: home.Meta}
	o.Records = records
	cluster, about, err := ConnectCurveBS(ctx, o)
	records.prefix = recordPrefix(about.ClusterID)
	about.Attachments = attachmentsAt(home.Cluster, records.prefix)
	return cluster, about, err
}

// attachmentsAt returns nil without an MDS group, as no other gateway can see a data directory.
func attachmentsAt(group *remote.Meta, prefix string) attach.Registry {
	if group == nil {
		return nil
	}
	return attach.Foreign{Home: group, Prefix: prefix}
}

// ConnectCurveBS returns a client once an MDS has accepted the user. It returns backend.ErrUnreachable soon if none
// answers.
func ConnectCurveBS(ctx context.Context, o curvebs.Options) (cluster *curvebs.Cluster, about gateway.CurveBS, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	if o.Log != nil {
		defer time.AfterFunc(sayAfter, func() { o.Log.Warn("waiting for an answer of the MDS of CurveBS", "mds", o.MDS) }).Stop()
	}
	about = gateway.CurveBS{MDS: o.MDS, User: o.User, Unfenced: o.Unfenced, SnapshotServers: o.SnapshotServers}
	began := time.Now()
	there := func(ctx context.Context) error {
		if time.Since(began) < curvebs.MDSFailover {
			return nil
		}
		return endpoint.AnyMDSListens(ctx, o.MDS)
	}
	err = backend.WhileMetaAnswers(ctx, there, func(ctx context.Context) (err error) {
		if cluster, err = curvebs.Connect(ctx, o); err == nil {
			about.Release, about.Lacks = cluster.Release(), backend.TraitsOf(cluster.Meta(), cluster.Chunks()).Lacks
			about.ClusterID, err = cluster.Meta().ClusterID(ctx)
		}
		return err
	})
	if err != nil {
		if cluster != nil {
			_ = cluster.Close() // it cannot fail
		}
		return nil, about, fmt.Errorf("CurveBS: %w", err)
	}
	return cluster, about, nil
}

// openRecordHome opens the data directory or the cluster that keeps the records, and warns if it has volumes.
func openRecordHome(ctx context.Context, c Config, tls pki.Config, log *slog.Logger) (home *Store, err error) {
	place := c.DataDir
	if c.HasCluster() {
		place = "the cluster of --mds"
		home, err = ConnectCluster(ctx, c, tls, log)
	} else if home, err = openEmbedded(c, embedded.Options{Log: log, StoreKeys: tls.StoreKeys()}); c.ReadOnly && errors.Is(err, backend.ErrNotFound) {
		log.Info("--read-only creates no data directory: iSCSI targets and access rules are kept until the exit", "dir", place)
		home, err = local(embedded.OpenMemory(embedded.Options{Log: log}))
	}
	if err != nil {
		return nil, fmt.Errorf("iSCSI targets and access rules of CurveBS volumes are kept in %s: %w", place, err)
	}
	volumes, err := home.Meta.Volumes(ctx, "")
	if err != nil {
		return nil, errors.Join(err, home.Close())
	}
	if len(volumes) > 0 {
		log.Warn("these volumes and their iSCSI targets are not served, as this gateway serves CurveBS. They stay as they are, for a gateway without the --curve flags",
			"in", place, "volumes", len(volumes), "first", volumes[0].Name)
	}
	return home, nil
}

// CurveTroubles describes what is wrong with CurveBS, and with the data directory that has its records.
func (s *Store) CurveTroubles() []backend.Trouble {
	all := s.Curve.Troubles()
	if disk := s.home.Local; disk != nil {
		disk.CheckDisk()
		all = append(all, disk.Troubles()...)
	}
	return all
}

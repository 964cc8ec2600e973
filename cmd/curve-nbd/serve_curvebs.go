package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/backend/embedded"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/usage"
	"github.com/opencurve/curve-nbd/gateway"
)

func curveFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringSliceFlag{Name: "curve-mds", Usage: "serve the volumes of the CurveBS cluster whose MDS are at `HOST:PORT`,...", EnvVars: cmdline.Env("curve-mds")},
		&cli.StringFlag{Name: "curve-conf", Usage: "serve the volumes of the CurveBS cluster that Curve's client.conf at `FILE` names", EnvVars: cmdline.Env("curve-conf")},
		&cli.StringFlag{Name: "curve-user", Usage: "use CurveBS as `USER`, the owner of the volumes", EnvVars: cmdline.Env("curve-user")},
		&cli.StringFlag{Name: "curve-password-file", Usage: "read the password of the CurveBS user root from `FILE`, of mode 0600", EnvVars: cmdline.Env("curve-password-file")},
		&cli.BoolFlag{Name: "curve-unfenced", Usage: "write to CurveBS without epochs, for releases that have none; nothing then stops a former owner", EnvVars: cmdline.Env("curve-unfenced")},
		&cli.BoolFlag{Name: "curve-force-take-over", Usage: "take a CurveBS volume over even if its former owner cannot be fenced", EnvVars: cmdline.Env("curve-force-take-over")},
		&cli.BoolFlag{Name: "curve-limits", Usage: "apply the limits of IOPS and bandwidth that CurveBS has for each volume", EnvVars: cmdline.Env("curve-limits")},
	}
}

// curveMDS returns the addresses of --curve-mds. An empty flag cancels the setting.
func curveMDS(ctx *cli.Context) []string {
	return slices.DeleteFunc(slices.Clone(ctx.StringSlice("curve-mds")), func(address string) bool { return address == "" })
}

// onCurveBS says whether the flags name a CurveBS cluster.
func onCurveBS(ctx *cli.Context) bool {
	return len(curveMDS(ctx)) > 0 || ctx.String("curve-conf") != ""
}

// checkNoCurveFlags refuses flags for CurveBS on another backend.
func checkNoCurveFlags(ctx *cli.Context) error {
	for _, f := range curveFlags() {
		name := f.Names()[0]
		if value := ctx.Value(name); value == true || cmdline.TakesValue(f) && name != "curve-mds" && value != "" {
			return usage.Errorf("--%s is for a CurveBS cluster: name it with --curve-mds or --curve-conf", name)
		}
	}
	return nil
}

// curveOptions reads the flags for CurveBS, and the files that they name.
func curveOptions(ctx *cli.Context) (o curvebs.Options, err error) {
	o = curvebs.Options{
		MDS: curveMDS(ctx), User: ctx.String("curve-user"), Owner: gatewayOwner(ctx),
		Unfenced: ctx.Bool("curve-unfenced"), ForceTakeOver: ctx.Bool("curve-force-take-over"), Limits: ctx.Bool("curve-limits"),
	}
	conf, passwordFile := ctx.String("curve-conf"), ctx.String("curve-password-file")
	switch {
	case len(o.MDS) > 0 && conf != "":
		return o, usage.Errorf("--curve-mds and --curve-conf both name the CurveBS cluster: give one (the other may be in the environment or the configuration file)")
	case ctx.Bool("memory"):
		return o, usage.Errorf("--memory and a CurveBS cluster are two places for the volumes: give one")
	case len(ctx.StringSlice("mds")) > 0 && ctx.IsSet("data-dir"):
		return o, usage.Errorf("--mds and --data-dir name two places for the iSCSI targets and access rules of CurveBS volumes: give one (the second may be %s or a line of the configuration file)", cmdline.Env("data-dir")[0])
	case o.ForceTakeOver && !ctx.Bool("take-over"):
		return o, usage.Errorf("--curve-force-take-over changes what --take-over does: give both")
	case o.User == "":
		return o, usage.Errorf("give --curve-user, the owner of the CurveBS volumes: in cbd:pool//vol_alice_ it is alice")
	case o.User == curvebs.Root && passwordFile == "":
		return o, usage.Errorf("--curve-user root needs --curve-password-file: the password is mds.auth.rootPassword in the cluster's mds.conf")
	case o.User != curvebs.Root && passwordFile != "":
		return o, usage.Errorf("--curve-password-file is for --curve-user root: other users of CurveBS have no password")
	}
	if conf != "" {
		if o.MDS, err = curvebs.ReadConf(conf); err != nil {
			return o, usage.Errorf("--curve-conf: %v", err)
		}
	}
	if passwordFile != "" {
		if o.Password, err = curvebs.ReadPassword(passwordFile); err != nil {
			return o, usage.Errorf("--curve-password-file: %v", err)
		}
	}
	return o, nil
}

// curveStore is volumes on a CurveBS cluster.
type curveStore struct {
	*curvebs.Cluster
	// records keeps what CurveBS has no place for: a data directory, or a cluster of our own.
	records store
	about   gateway.CurveBS
}

func (s *curveStore) Dir() string  { return s.records.Dir() }
func (s *curveStore) Close() error { return errors.Join(s.Cluster.Close(), s.records.Close()) }

// openCurveBS connects first, so that a wrong address or user leaves no data directory behind.
func openCurveBS(ctx *cli.Context, log *slog.Logger) (store, error) {
	o, err := curveOptions(ctx)
	if err != nil {
		return nil, err
	}
	records := new(prefixedRecords) // no record is asked for before the store is returned
	o.Log, o.Records = log, records
	cluster, about, err := connectCurveBS(ctx.Context, o)
	if err != nil {
		return nil, err
	}
	home, err := openRecordHome(ctx, log)
	if err != nil {
		return nil, errors.Join(err, cluster.Close())
	}
	*records = prefixedRecords{home.Meta(), recordPrefix(about.ClusterID)}
	if o.Unfenced {
		log.Warn("--curve-unfenced: writes carry no epoch, so a gateway that has lost a volume can still overwrite it. Use each volume on one machine only")
	}
	if ctx.IsSet("recycle-keep") {
		log.Warn("--recycle-keep does not apply to CurveBS, whose MDS empties its recycle bin")
	}
	log.Info("serving the volumes of a CurveBS cluster", "mds", o.MDS, "user", o.User, "cluster", about.ClusterID)
	return &curveStore{Cluster: cluster, records: home, about: about}, nil
}

// connectCurveBS returns a client once an MDS has accepted the user. backend.ErrUnreachable, soon.
func connectCurveBS(ctx context.Context, o curvebs.Options) (cluster *curvebs.Cluster, about gateway.CurveBS, err error) {
	ctx, cancel := context.WithTimeout(ctx, startPatience)
	defer cancel()
	if o.Log != nil {
		defer time.AfterFunc(sayAfter, func() { o.Log.Warn("waiting for an answer of the MDS of CurveBS", "mds", o.MDS) }).Stop()
	}
	about = gateway.CurveBS{MDS: o.MDS, User: o.User, Unfenced: o.Unfenced}
	began := time.Now()
	there := func(ctx context.Context) error {
		if time.Since(began) < curvebs.MDSFailover {
			return nil
		}
		return anyListens(ctx, o.MDS)
	}
	err = backend.WhileMetaAnswers(ctx, there, func(ctx context.Context) (err error) {
		if cluster, err = curvebs.Connect(ctx, o); err == nil {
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
func openRecordHome(ctx *cli.Context, log *slog.Logger) (home store, err error) {
	place := ctx.String("data-dir")
	if mds := ctx.StringSlice("mds"); len(mds) > 0 {
		place = "the cluster of --mds"
		home, err = connectCluster(ctx, mds, log)
	} else if home, err = openEmbedded(ctx, log, nil, nil); ctx.Bool("read-only") && errors.Is(err, backend.ErrNotFound) {
		log.Info("--read-only creates no data directory: iSCSI targets and access rules are kept until the exit", "dir", place)
		home, err = embedded.OpenMemory(embedded.Options{Log: log})
	}
	if err != nil {
		return nil, fmt.Errorf("iSCSI targets and access rules of CurveBS volumes are kept in %s: %w", place, err)
	}
	volumes, err := home.Meta().Volumes(ctx.Context, "")
	if err != nil {
		return nil, errors.Join(err, home.Close())
	}
	if len(volumes) > 0 {
		log.Warn("these volumes and their iSCSI targets are not served, as this gateway serves CurveBS. They stay as they are, for a gateway without the --curve flags",
			"in", place, "volumes", len(volumes), "first", volumes[0].Name)
	}
	return home, nil
}

// ownCluster returns the cluster of our own that has the volumes or the records of a store.
func ownCluster(s store) (*clusterStore, bool) {
	if curve, ok := s.(*curveStore); ok {
		s = curve.records
	}
	cluster, ok := s.(*clusterStore)
	return cluster, ok
}

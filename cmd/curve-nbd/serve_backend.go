package main

import (
	"cmp"
	"slices"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend/curvebs"
	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/operate/endpoint"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/storage/embedded"
	"github.com/opencurve/curve-nbd/storage/mds"
)

// maxOwner is the longest name that the MDS stores for the owner of a volume.
const maxOwner = 255

// storeOf reads the flags that select a backend, and refuses flags of different backends together.
func storeOf(ctx *cli.Context) (c store.Config, err error) {
	c = store.Config{
		MDS: ctx.StringSlice("mds"), Memory: ctx.Bool("memory"), DataDir: ctx.String("data-dir"),
		Owner: ctx.String("owner"), ReadOnly: ctx.Bool("read-only"), MaxLock: maxLock(ctx),
	}
	if len(curveMDS(ctx)) > 0 || ctx.String("curve-conf") != "" {
		c.CurveBS, err = curveOptions(ctx)
	} else {
		err = checkNoCurveFlags(ctx)
	}
	switch {
	case err != nil:
	case !c.HasCluster() && c.CurveBS == nil && (ctx.Bool("take-over") || ctx.IsSet("owner")):
		err = plain.UsageErrorf("--owner and --take-over are for a cluster: give --mds too; a data directory has one gateway anyway")
	case len(c.Owner) > maxOwner || plain.Name(c.Owner) != c.Owner:
		err = plain.UsageErrorf("--owner %.40q: use at most %d bytes of printable text", c.Owner, maxOwner)
	case !c.HasCluster():
		c.ScrubEvery = scrubEvery(ctx)
		c.MaxOpenChunks, err = maxOpenChunks(ctx)
	case c.Memory:
		err = plain.UsageErrorf("--mds and --memory name two places for the volumes: give one")
	case ctx.IsSet("data-dir"):
		err = plain.UsageErrorf("--mds and --data-dir name two places for the volumes: give one (they may come from %s, %s or the configuration file)", cmdline.Env("mds")[0], cmdline.Env("data-dir")[0])
	default:
		err = endpoint.CheckMDS(c.MDS)
	}
	if err == nil {
		c.RecycleKeep, err = recycleKeep(ctx)
	}
	return c, err
}

// recycleKeep reads --recycle-keep; 0 is the default.
func recycleKeep(ctx *cli.Context) (time.Duration, error) {
	switch keep := ctx.Duration("recycle-keep"); {
	case !ctx.IsSet("recycle-keep"):
		return 0, nil
	case keep < 0:
		return 0, plain.UsageErrorf("--recycle-keep %s: give 0 or more", keep)
	default:
		return cmp.Or(keep, mds.PurgeAtOnce), nil
	}
}

func curveFlags() []cli.Flag {
	return []cli.Flag{
		optional[[]string]("curve-mds", "serve the volumes of the CurveBS cluster whose MDS are at `HOST:PORT`,...", ""),
		setting("curve-conf", "", "serve the volumes of the CurveBS cluster that Curve's client.conf at `FILE` names"),
		setting("curve-user", "", "use CurveBS as `USER`, the owner of the volumes"),
		setting("curve-password-file", "", "read the password of the CurveBS user root from `FILE`, of mode 0600"),
		optional[[]string]("curve-snapshot-server", "make snapshots and clones through Curve's snapshotclone servers at `HOST:PORT`,...", "snapshotCloneAddr of the tools.conf beside --curve-conf"),
		setting("curve-poolset", "", "create volumes in the poolset `NAME` of CurveBS, in place of the one that its MDS chooses"),
		setting("curve-unfenced", false, "write to CurveBS without epochs, for releases that have none; nothing then stops a former owner"),
		setting("curve-force-take-over", false, "take a CurveBS volume over even if its former owner cannot be fenced"),
		setting("curve-limits", false, "apply the limits of IOPS and bandwidth that CurveBS has for each volume"),
	}
}

func curveMDS(ctx *cli.Context) []string { return curveAddresses(ctx, "curve-mds") }

// curveAddresses returns the addresses of a flag. An empty flag cancels the setting.
func curveAddresses(ctx *cli.Context, flag string) []string {
	return slices.DeleteFunc(slices.Clone(ctx.StringSlice(flag)), func(address string) bool { return address == "" })
}

// checkNoCurveFlags refuses flags for CurveBS on another backend.
func checkNoCurveFlags(ctx *cli.Context) error {
	for _, f := range curveFlags() {
		name := f.Names()[0]
		if text, _ := ctx.Value(name).(string); ctx.Value(name) == true || text != "" || len(curveAddresses(ctx, name)) > 0 {
			return plain.UsageErrorf("--%s is for a CurveBS cluster: name it with --curve-mds or --curve-conf", name)
		}
	}
	return nil
}

// curveOptions reads the flags for CurveBS, and the files that they name.
func curveOptions(ctx *cli.Context) (o *curvebs.Options, err error) {
	o = &curvebs.Options{
		MDS: curveMDS(ctx), User: ctx.String("curve-user"), Poolset: ctx.String("curve-poolset"), SnapshotServers: curveAddresses(ctx, "curve-snapshot-server"),
		Unfenced: ctx.Bool("curve-unfenced"), ForceTakeOver: ctx.Bool("curve-force-take-over"), Limits: ctx.Bool("curve-limits"),
	}
	conf, passwordFile := ctx.String("curve-conf"), ctx.String("curve-password-file")
	switch {
	case len(o.MDS) > 0 && conf != "":
		return o, plain.UsageErrorf("--curve-mds and --curve-conf both name the CurveBS cluster: give one (the other may be in the environment or the configuration file)")
	case ctx.Bool("memory"):
		return o, plain.UsageErrorf("--memory and a CurveBS cluster are two places for the volumes: give one")
	case len(ctx.StringSlice("mds")) > 0 && ctx.IsSet("data-dir"):
		return o, plain.UsageErrorf("--mds and --data-dir name two places for the iSCSI targets and access rules of CurveBS volumes: give one (they may come from %s, %s or the configuration file)", cmdline.Env("mds")[0], cmdline.Env("data-dir")[0])
	case o.ForceTakeOver && !ctx.Bool("take-over"):
		return o, plain.UsageErrorf("--curve-force-take-over changes what --take-over does: give both")
	case o.User == "":
		return o, plain.UsageErrorf("give --curve-user, the owner of the CurveBS volumes: in cbd:pool//vol_alice_ it is alice")
	case o.User == curvebs.Root && passwordFile == "":
		return o, plain.UsageErrorf("--curve-user root needs --curve-password-file: the password is mds.auth.rootPassword in the cluster's mds.conf")
	case o.User != curvebs.Root && passwordFile != "":
		return o, plain.UsageErrorf("--curve-password-file is for --curve-user root: other users of CurveBS have no password")
	}
	if conf != "" {
		if o.MDS, err = curvebs.ReadConf(conf); err != nil {
			return o, plain.UsageErrorf("--curve-conf: %v", err)
		}
		if !ctx.IsSet("curve-snapshot-server") {
			if o.SnapshotServers, err = curvebs.SnapshotServersNear(conf); err != nil {
				say(ctx, "warning: %v; for snapshots and clones, give --curve-snapshot-server", err)
			}
		}
	}
	if passwordFile != "" {
		if o.Password, err = curvebs.ReadPassword(passwordFile); err != nil {
			return o, plain.UsageErrorf("--curve-password-file: %v", err)
		}
		if doubt := textfile.Doubt(o.Password); doubt != "" {
			say(ctx, "warning: the password in %s %s, which counts as part of it", passwordFile, doubt)
		}
	}
	return o, nil
}

// openChunksFlag is what every process takes that keeps chunks in files.
func openChunksFlag() cli.Flag {
	return optional[int]("max-open-chunks", "keep the files of at most `N` chunks, 16 MiB each, open; work spread over more than that is slower", "half the limit of open files (ulimit -n), at most 65536")
}

// maxOpenChunks reads the flag; 0 is the default.
func maxOpenChunks(ctx *cli.Context) (int, error) {
	n := ctx.Int("max-open-chunks")
	if !ctx.IsSet("max-open-chunks") {
		return 0, nil
	}
	if n < 1 {
		return 0, plain.UsageErrorf("--max-open-chunks %d: give 1 or more", n)
	}
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err == nil && uint64(n) >= limit.Cur {
		return 0, plain.UsageErrorf("--max-open-chunks %d: this process may open %d files, and needs some for clients: raise the limit (ulimit -Hn, LimitNOFILE= of systemd) or give less", n, limit.Cur)
	}
	return n, nil
}

func scrubEveryFlag(usage string) cli.Flag {
	return setting("scrub-every", embedded.DefaultScrubEvery, usage+"; 0 for never")
}

// scrubEvery reads --scrub-every. The result is negative for never.
func scrubEvery(ctx *cli.Context) time.Duration {
	if every := ctx.Duration("scrub-every"); every > 0 {
		return every
	}
	return -1
}

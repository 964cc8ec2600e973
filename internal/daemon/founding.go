package daemon

import (
	"os"

	"github.com/opencurve/curve-nbd/backend/mds/replicated"
	"github.com/opencurve/curve-nbd/internal/host/mounts"
	"github.com/opencurve/curve-nbd/internal/host/site"
	"github.com/opencurve/curve-nbd/internal/text/usage"
)

// An MDS without Join founds a cluster in an empty directory. That suits a command which somebody types, but not a
// service: after the loss of its directory it would serve an empty cluster at the address of the real one. So the
// package's MDS notes outside of its directory that it has run, and the chart gives Join to every MDS.

// FoundCluster makes dir that of the first MDS of a new cluster.
func FoundCluster(dir string) error {
	if err := claimDir(dir, replicated.FileName, replicated.LogName, replicated.PulledName); err != nil {
		return err
	}
	if err := replicated.Found(dir); err != nil {
		return MDSConfig{DataDir: dir}.inDataDir(err)
	}
	return nil
}

func (c MDSConfig) isOfPackage() bool { return site.Find(c.ConfigFile, "").Setup == site.Package }

// checkFoundedOnce refuses to found a second cluster with the settings of the package's first MDS.
func (c MDSConfig) checkFoundedOnce() error {
	if len(c.Join) > 0 || !c.isOfPackage() {
		return nil
	}
	return checkNotFounded(c.DataDir, c.TLS.Dir)
}

func checkNotFounded(dir, notes string) error {
	if _, err := os.Stat(dir + "/" + replicated.FileName); err == nil || !mounts.WasUsed(dir, notes) {
		return nil
	}
	return usage.Errorf("the metadata in %s are missing, and this MDS does not found a second cluster: mount its disk, or put the directory back. "+
		"If it is lost, see \"One MDS is lost\" in docs/guide/recovery.md; `curve-nbd mds init --data-dir %[1]s` begins a new, empty cluster on purpose", dir)
}

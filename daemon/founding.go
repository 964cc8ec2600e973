package daemon

import (
	"os"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/host/site"
	"github.com/opencurve/curve-nbd/storage/mds/replicated"
)

// An MDS without Join founds a cluster in an empty directory. If it did so again after losing its directory, it would
// serve an empty cluster at the address of the real one. So it leaves a note outside its directory, and refuses to
// found a second cluster. Two setups need no note: the Helm chart gives Join to every MDS, and a trial cluster is
// deleted as a whole.

// FoundCluster initializes dir as the data directory of the first MDS of a new cluster.
func FoundCluster(dir string) error {
	if err := claimDir(dir, replicated.FileName, replicated.LogName, replicated.PulledName); err != nil {
		return err
	}
	if err := replicated.Found(dir); err != nil {
		return MDSConfig{DataDir: dir}.inDataDir(err)
	}
	return nil
}

func (c MDSConfig) setup() site.Setup { return site.Find(c.ConfigFile, c.DataDir).Setup }

// checkFoundedOnce refuses to found a second cluster in the directory of an earlier MDS.
func (c MDSConfig) checkFoundedOnce() error {
	if len(c.Join) > 0 || c.setup() == site.Playground {
		return nil
	}
	return checkNotFounded(c.DataDir, c.TLS.Dir)
}

// noteFounded leaves the note for checkFoundedOnce.
func (c MDSConfig) noteFounded() error {
	if c.setup() == site.Playground || c.TLS.Dir == "" {
		return nil
	}
	if err := os.MkdirAll(c.TLS.Dir, 0o700); err != nil {
		return err
	}
	return site.NoteUse(c.DataDir, c.TLS.Dir)
}

func checkNotFounded(dir, notes string) error {
	if _, err := os.Stat(dir + "/" + replicated.FileName); err == nil || !site.WasUsed(dir, notes) {
		return nil
	}
	return plain.UsageErrorf("the metadata in %s are missing, and this MDS does not found a second cluster: mount its disk, or put the directory back. "+
		"If it is lost, see \"One MDS is lost\" in docs/guide/recovery.md; `curve-nbd mds init --data-dir %[1]s` begins a new, empty cluster on purpose", dir)
}

package repository

import "github.com/opencurve/curve-nbd/gateway/backup/objects"

// Use says how much of a limit is used. Series and Units identify the limit within a repository.
type Use struct {
	// Series and Volume are empty for a limit of the whole repository.
	Series, Volume string
	Used, Limit    int
	Units, Cure    string
}

// ReportUse has the repository call report whenever its work shows how much of a limit is used. That costs no IO.
// Call it before any other method.
func (r *Repository) ReportUse(report func(Use)) { r.report = report }

func (r *Repository) reportBackups(count int) {
	r.report(Use{Used: count, Limit: objects.MaxListing, Units: "backups", Cure: "remove some, or use a further place"})
}

func (r *Repository) reportPacks(of *Manifest, count int) {
	r.report(Use{Series: of.Series, Volume: of.Snapshot.Volume, Used: count, Limit: objects.MaxListing,
		Units: "packs", Cure: "remove some of its backups, and run `backup prune`"})
}

func (r *Repository) reportManifest(m *Manifest, size int) {
	r.report(Use{Series: m.Series, Volume: m.Snapshot.Volume, Used: size, Limit: maxManifestSize,
		Units: "bytes in the manifest of a backup", Cure: "trim the volume, or move data to another one"})
}

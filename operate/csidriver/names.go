package csidriver

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/operate/admin"
)

// Names are a label for people and a hash of the request's name. With these lengths, VOLUME@SNAPSHOT stays within the
// 128 bytes of an ID.
const (
	maxDirectory     = 16
	maxVolumeLabel   = 50
	maxSnapshotLabel = 20
	leastNamespace   = 16
	maxTarget        = 20

	snapshotMark = "csi-"
	groupMark    = "csigroup-"
	backupMark   = "bak-"
	interimMark  = "csiclone-"
	// unfinishedMark ends the name of a volume until it has all that its class asks for.
	unfinishedMark = ".unfinished"
)

// CheckDirectory checks Options.Directory.
func CheckDirectory(name string) error {
	if strings.Trim(name, ".") == "" || name != label(name, maxDirectory) {
		return fmt.Errorf("%w: directory %.40q: use 1 to %d letters, digits, '_', '-' and '.'", backend.ErrInvalid, name, maxDirectory)
	}
	return nil
}

func label(text string, limit int) string {
	return fmt.Sprintf("%.*s", limit, regexp.MustCompile(`[^\w.-]`).ReplaceAllString(text, "_"))
}

func hashOf(name string) string { return fmt.Sprintf("%.8x", sha256.Sum256([]byte(name))) }

func volumeName(directory string, req *csi.CreateVolumeRequest) string {
	text := req.Name
	if claim := req.Parameters[reservedPrefix+"pvc/name"]; claim != "" {
		text = label(req.Parameters[reservedPrefix+"pvc/namespace"], max(maxVolumeLabel-1-len(claim), leastNamespace)) + "." + claim
	}
	return directory + "/" + label(text, maxVolumeLabel) + "-" + hashOf(req.Name)
}

// isProvisioned reports whether id is a result of volumeName, and not the volume of a static PersistentVolume.
func isProvisioned(directory, id string) bool {
	return len(id) <= 128 && regexp.MustCompile(`^`+regexp.QuoteMeta(directory)+`/[\w.-]+-[0-9a-f]{16}$`).MatchString(id)
}

func snapshotName(req *csi.CreateSnapshotRequest) string {
	return snapshotMark + label(cmp.Or(req.Parameters[reservedPrefix+"volumesnapshot/name"], req.Name), maxSnapshotLabel) + "-" + hashOf(req.Name)
}

// isOurs reports whether a snapshot is the driver's, and not one of a schedule, a backup or a user.
func isOurs(snapshot backend.VolumeInfo) bool {
	return strings.Contains(snapshot.Name, "@"+snapshotMark) || strings.Contains(snapshot.Name, "@"+groupMark)
}

// find looks a volume or a snapshot up. An ID that is not a valid name is ErrNotFound too.
func find(ctx context.Context, gw *control.Client, id string, snapshot bool) (backend.VolumeInfo, error) {
	v, err := gw.Volume(ctx, id)
	if snapshot && errors.Is(err, backend.ErrNotFound) {
		v, err = findListed(ctx, gw, id, err)
	}
	if errors.Is(err, backend.ErrInvalid) || err == nil && (v.Name != id || snapshot != (v.State == backend.VolumeSnapshot)) {
		return v, fmt.Errorf("%w: %.200q", backend.ErrNotFound, id)
	}
	return v, err
}

// findListed looks for a snapshot of CurveBS, which only lists show. It returns missing if there is none.
func findListed(ctx context.Context, gw *control.Client, id string, missing error) (backend.VolumeInfo, error) {
	volume, _, found := strings.CutLast(id, "@")
	if remote, err := admin.HasSnapshotServer(ctx, gw); !remote || !found || volume == "" {
		return backend.VolumeInfo{}, cmp.Or(err, missing)
	}
	all, err := gw.Snapshots(ctx, volume)
	if i := slices.IndexFunc(all, func(s backend.VolumeInfo) bool { return s.Name == id }); i >= 0 {
		return all[i], nil
	}
	return backend.VolumeInfo{}, cmp.Or(err, missing)
}

func ignoreMissing(err error) error {
	if errors.Is(err, backend.ErrNotFound) {
		return nil
	}
	return err
}

// page returns a part of a list. A token has the last name of a page, so it stays valid when that volume is removed.
func page(all []backend.VolumeInfo, token string, most int32) (part []backend.VolumeInfo, next string, err error) {
	const mark = ">"
	last, valid := strings.CutPrefix(token, mark)
	if token != "" && !valid {
		return nil, "", status.Error(codes.Aborted, "the starting token is not from this driver: list from the beginning")
	} else if most < 0 {
		return nil, "", status.Error(codes.InvalidArgument, "max_entries is negative")
	}
	part = slices.DeleteFunc(all, func(v backend.VolumeInfo) bool { return v.Name <= last })
	slices.SortFunc(part, func(a, b backend.VolumeInfo) int { return cmp.Compare(a.Name, b.Name) })
	if most > 0 && len(part) > int(most) {
		return part[:most], mark + part[most-1].Name, nil
	}
	return part, "", nil
}

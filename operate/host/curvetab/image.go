package curvetab

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

const imagePrefix = "cbd:"

// Image is a volume as map and unmap take it: NAME, or Curve's cbd:POOL//NAME_USER_[:CLIENT.CONF].
type Image struct {
	Volume string
	// pool is ignored, as it is by Curve. User is "" for a plain name.
	pool, User, Conf string
}

// ParseImage reads either spelling. It returns a usage error for a malformed cbd: name.
func ParseImage(text string) (Image, error) {
	rest, ok := strings.CutPrefix(text, imagePrefix)
	if !ok {
		return Image{Volume: text}, nil
	}
	var n Image
	if end := strings.Index(rest, "_:"); end >= 0 {
		rest, n.Conf = rest[:end+1], rest[end+2:]
	}
	pool, path, ok := strings.Cut(rest, "//")
	path, suffixed := strings.CutSuffix(path, "_")
	user := strings.LastIndex(path, "_")
	if !ok || !suffixed || user <= 0 || user == len(path)-1 {
		return Image{}, plain.UsageErrorf("volume %q: write it as NAME, or as cbd:POOL//NAME_USER_", text)
	}
	n.pool, n.Volume, n.User = pool, path[:user], path[user+1:]
	return n, nil
}

// IsCurves reports whether the name is in Curve's spelling.
func (n Image) IsCurves() bool { return n.User != "" }

// String returns a text that ParseImage reads back.
func (n Image) String() string {
	switch {
	case !n.IsCurves() && strings.HasPrefix(n.Volume, imagePrefix):
		return "/" + n.Volume
	case !n.IsCurves():
		return n.Volume
	}
	return strings.TrimSuffix(fmt.Sprintf("%s%s//%s_%s_:%s", imagePrefix, n.pool, n.Volume, n.User, n.Conf), ":")
}

// Absolute returns the name as it is valid in any working directory.
func (n Image) Absolute() Image {
	if path, err := filepath.Abs(n.Conf); err == nil && n.Conf != "" {
		n.Conf = path
	}
	return n
}

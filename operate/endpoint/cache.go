package endpoint

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/renameio/v2"
)

// maxCache bounds the file, in bytes. It is enough for seven addresses with host names of full length.
const maxCache = 4096

// CachedMDS returns the addresses that CacheMDS has written, and none if the file is missing or damaged.
func CachedMDS(path string) []string {
	file, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer file.Close()
	text, _ := io.ReadAll(io.LimitReader(file, maxCache))
	if addresses := strings.Fields(string(text)); CheckMDS(addresses) == nil {
		return addresses
	}
	return nil
}

// CacheMDS writes the addresses of the MDS to a file, unless it has them already.
func CacheMDS(path string, addresses []string) error {
	if slices.Equal(CachedMDS(path), addresses) {
		return nil
	}
	return renameio.WriteFile(path, []byte(strings.Join(addresses, "\n")+"\n"), 0o644, renameio.WithStaticPermissions(0o644), renameio.WithTempDir(filepath.Dir(path)))
}

package testkit

import (
	"bytes"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
)

// FilesWith returns the files below a directory that contain one of the texts. Servers may be changing them.
func FilesWith(dir string, texts ...string) (found []string) {
	_ = filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil
		}
		content, _ := os.ReadFile(path)
		if slices.ContainsFunc(texts, func(text string) bool { return bytes.Contains(content, []byte(text)) }) {
			found = append(found, path)
		}
		return nil
	})
	return found
}

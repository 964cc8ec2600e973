package testkit

import (
	"io/fs"
	"os"
	"path/filepath"
)

// Sources are the directories and files of the module that have its source code. Programs and data
// may be next to them.
var Sources = []string{
	"backend", "cmd", "daemon", "docs", "gateway", "internal", "iscsi", "nbd", "nvme", "operate", "pki", "scripts", "storage", "testkit", "vhost", "volume",
	"go.mod", "go.sum", "Makefile", "README.md", "DESIGN.md", "CONTRIBUTING.md", "CHANGELOG.md",
}

// DependOnSources makes the go command run a test again after any source file has changed.
// Otherwise it uses the cached result of a test that only starts the program. root is the module's
// root.
func DependOnSources(root string) error {
	for _, top := range Sources {
		err := filepath.WalkDir(filepath.Join(root, top), func(path string, entry fs.DirEntry, err error) error {
			if entry == nil {
				return err // top is missing
			}
			// What cannot be read is a stray file, such as the dangling link with which an editor locks a file.
			if !entry.IsDir() {
				_, _ = os.Stat(path)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

package pki

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
)

func TestKeyOfAnAuthorityInUseIsNeverReplaced(t *testing.T) {
	for name, inUse := range map[string]bool{"it has signed a certificate": true, "its creation was interrupted": false} {
		dir := t.TempDir()
		_, err := Found(dir)
		must(t, err)
		if inUse {
			open(t, dir, options())
		}
		before, err := os.ReadFile(filepath.Join(dir, authorityKeyFile))
		must(t, err)
		must(t, os.Remove(filepath.Join(dir, authorityFile)))

		made, err := Found(dir)
		after, _ := os.ReadFile(filepath.Join(dir, authorityKeyFile))
		if made == inUse || errors.Is(err, backend.ErrInvalid) != inUse || bytes.Equal(before, after) != inUse {
			t.Errorf("%s: made %v, key kept %v: %v", name, made, bytes.Equal(before, after), err)
		}
	}
}

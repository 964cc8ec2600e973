package csidriver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/operate/csidriver/media"
)

// passphraseDir is where the driver keeps passphrases. The chart mounts a directory of the node's /run above it.
const passphraseDir = "/run/curve-nbd/passphrases"

// passphrases keeps the passphrase of each staged volume. A publish may have to repeat the stage, and kubelet sends it
// no passphrase. They are also in files that only the driver's user can read, so that they outlast a restart of the
// driver. Like the Secrets that kubelet gives to pods, those files are only ever written to a tmpfs. The kernel's
// keyring is no alternative, since it would show them to any pod that runs as root.
type passphrases struct {
	dir   string
	known sync.Map // by the name of the dm-crypt device
}

// keep remembers a passphrase. After an error, only this process knows it.
func (p *passphrases) keep(name media.Crypt, passphrase string) error {
	p.known.Store(name, passphrase)
	if err := os.MkdirAll(p.dir, 0o700); err != nil {
		return err
	}
	var on unix.Statfs_t
	if err := unix.Statfs(p.dir, &on); err != nil {
		return err
	} else if on.Type != unix.TMPFS_MAGIC {
		return fmt.Errorf("%s is not on a tmpfs", p.dir)
	}
	path := filepath.Join(p.dir, string(name))
	if err := os.WriteFile(path+".new", []byte(passphrase), 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// get returns "" if it knows no passphrase.
func (p *passphrases) get(name media.Crypt) string {
	if known, has := p.known.Load(name); has {
		return known.(string)
	}
	kept, _ := os.ReadFile(filepath.Join(p.dir, string(name)))
	return string(kept)
}

func (p *passphrases) forget(name media.Crypt) error {
	p.known.Delete(name)
	for _, suffix := range []string{"", ".new"} {
		if err := os.Remove(filepath.Join(p.dir, string(name)+suffix)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

package media

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
)

const (
	// HeaderSize is what LUKS2 takes of a volume.
	HeaderSize = 16 << 20

	luks   = "crypto_LUKS"
	sector = 512
	// The default for deriving a key is 1 GiB of memory, for each volume that is staged at a time.
	keyMemoryKiB, keyIterations = 65536, 4
)

// Crypt is the name of a dm-crypt device.
type Crypt string

// Path is the decrypted device.
func (c Crypt) Path() string { return "/dev/mapper/" + string(c) }

// IsOpen asks the kernel: a cryptsetup that was killed may have left no device node, or an old one.
func (c Crypt) IsOpen() bool {
	names, _ := filepath.Glob("/sys/block/dm-*/dm/name") // the pattern is valid
	return slices.ContainsFunc(names, func(path string) bool {
		name, _ := os.ReadFile(path)
		return strings.TrimSpace(string(name)) == string(c)
	})
}

// Key opens an encrypted disk.
type Key struct {
	Passphrase string
	// FileSystem is noted in a new header, as what will be inside. It is "" for a block volume.
	FileSystem string
}

// Open returns the decrypted form of a disk, which gets a LUKS2 header if it is blank.
func (c Crypt) Open(d Disk, key Key) (Disk, error) {
	if size, _ := Size(c.Path()); size == 0 || !c.IsOpen() {
		if err := c.unlock(d, key); err != nil {
			return d, err
		}
	}
	outer, outerErr := Size(d.Path)
	inner, innerErr := Size(c.Path())
	header := min(outer-inner, HeaderSize) // the difference is larger if the disk has just grown
	return Disk{Path: c.Path(), ReadOnly: d.ReadOnly, Discards: d.Discards, IsBlank: func(from, to int64) (bool, error) {
		return d.IsBlank(header+from, header+to)
	}}, cmp.Or(outerErr, innerErr)
}

func (c Crypt) unlock(d Disk, key Key) error {
	if err := c.Close(); err != nil {
		return err
	}
	if err := d.ensureHeader(key); err != nil {
		return err
	}
	// With the key in the kernel's keyring, Grow would need the passphrase.
	command := []string{"cryptsetup", "open", "--disable-keyring", "--key-file=-", d.Path, string(c)}
	if d.Discards {
		command = append(command, "--allow-discards")
	}
	_, err := run(key.Passphrase, command...)
	if exitCode(err) == 2 {
		return fmt.Errorf("%w: wrong passphrase: the Secret must have the one that the volume, or its source, was first used with", backend.ErrInvalid)
	}
	return err
}

func (d Disk) ensureHeader(key Key) error {
	found, err := d.look()
	switch {
	case err != nil:
		return err
	case found.kind != "" && found.kind != luks:
		return fmt.Errorf("%w with LUKS, as it has unencrypted content (%s): use a class without encryption", ErrForeign, found.kind)
	case found.kind == luks && !found.marked:
		return nil
	case found.kind == luks: // the header may still lack its key
		if unused, err := d.IsBlank(HeaderSize, found.markAt); err != nil || !unused {
			return err
		}
	}
	command := []string{
		"cryptsetup", "luksFormat", "--batch-mode", "--type=luks2", "--key-file=-", fmt.Sprint("--offset=", HeaderSize/sector),
		fmt.Sprint("--pbkdf-memory=", keyMemoryKiB), fmt.Sprint("--pbkdf-force-iterations=", keyIterations),
		"--subsystem=" + luksSubsystem, "--label=" + cmp.Or(key.FileSystem, "block"),
	}
	return d.format(found, key.Passphrase, command...)
}

// Grow extends an open device to the size of its disk.
func (c Crypt) Grow() error { return c.ifOpen("resize") }

// Close removes the device, if there is one.
func (c Crypt) Close() error { return c.ifOpen("close") }

func (c Crypt) ifOpen(action string) (err error) {
	if c.IsOpen() {
		_, err = run("", "cryptsetup", action, string(c))
	}
	return err
}

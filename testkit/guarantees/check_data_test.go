package guarantees

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/opencurve/curve-nbd/internal/xts"
)

// These checks show that a read returns what was last written.

func writeSurvivesCrash(c *cell) {
	m, cl := c.writer()
	m.crash()
	m.start()
	c.want(cl, "mine")
}

func leaderFails(c *cell) {
	c.isolate()
	_, cl := c.writer()
	c.storage.(replicated).endLeader()
	c.wantWorking(cl, "mine")
}

func blockRots(c *cell) {
	c.isolate()
	m, cl := c.writer()
	stored := block("mine")
	if c.encrypted {
		key, err := m.gateway.Traits().Encryption.VolumeKey(c.ctx, m.info().ID)
		must(c, err)
		xts.New(key).Encrypt(stored, stored, 0)
	}
	m.stop()
	var file string
	eventually(c, func() (err error) {
		file, err = damage(c.storage.(checksummed).chunkDir(), stored)
		return err
	})
	m.start()
	if _, repairs := c.storage.(replicated); !repairs {
		c.wantRefusal("the read of a damaged block", cl.read(block(""), 0))
		return
	}
	eventually(c, func() error {
		c.want(cl, "mine")
		stillLeads := strings.HasPrefix(file, c.storage.(checksummed).chunkDir())
		if stillLeads && !strings.Contains(readFile(c.T, file), string(stored)) {
			return fmt.Errorf("%s is not repaired", file)
		}
		return nil
	})
}

// damage changes one byte of a block in the file below dir that has it, and returns the file's name.
func damage(dir string, content []byte) (damaged string, err error) {
	err = filepath.WalkDir(dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(name)
		at := bytes.Index(data, content)
		if at < 0 {
			return err
		}
		file, err := os.OpenFile(name, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		damaged = name
		return cmp.Or(errorOf(file.WriteAt([]byte{^content[0]}, int64(at))), file.Close(), fs.SkipAll)
	})
	if err == nil && damaged == "" {
		err = fmt.Errorf("no file below %s has the block", dir)
	}
	return damaged, err
}

func clientsShare(c *cell) {
	m := c.machine()
	one, other := m.attach(sharing), m.attach(sharing)
	for _, word := range of("first", "second", "third") {
		c.write(one, word)
		c.want(other, word)
		one, other = other, one
	}
}

func readerFollows(c *cell) {
	reader := c.machine().attach(readOnly)
	c.want(reader, "")
	for range 2 {
		r := c.intrude("first")
		c.want(reader, "first")
		c.write(r, "second")
		c.want(reader, "second")
		r.leave()
	}
}

package guarantees

import (
	"errors"
	"fmt"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

// libraryServer is a program that uses package vdisk. It has a gateway of its own, which the machine's does not see.
type libraryServer struct {
	m     *machine
	store *vdisk.Store
}

func (s *libraryServer) start() {
	s.store = vdisk.New(s.m.link.meta, s.m.link.chunks, vdisk.Options{Owner: s.m.name, Deadline: testTimeout, Log: s.m.logger()})
}

func (s *libraryServer) stop(bool) { s.store.Close() }

func (s *libraryServer) attach(a access) client {
	c := &libraryClient{server: s, access: a}
	c.resume(false)
	return c
}

type libraryClient struct {
	diskIO
	server *libraryServer
	access access
}

func (c *libraryClient) resume(bool) {
	m, open := c.server.m, c.server.store.Open
	if c.access == readOnly {
		open = c.server.store.OpenReadOnly
	}
	opened, err := open(m.ctx, m.volume)
	must(m, err)
	c.disk = opened
}

func (c *libraryClient) close() { c.disk.Close() }

type diskIO struct{ disk *vdisk.Disk }

func (d diskIO) read(p []byte, off int64) error  { return diskAnswer(d.disk.ReadAt(p, off)) }
func (d diskIO) write(p []byte, off int64) error { return diskAnswer(d.disk.WriteAt(p, off)) }

func diskAnswer(_ int, err error) error {
	if errors.Is(err, backend.ErrStaleEpoch) || errors.Is(err, backend.ErrChecksum) || errors.Is(err, backend.ErrReadOnly) {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	return err
}

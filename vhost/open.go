package vhost

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/attach"
	"github.com/opencurve/curve-nbd/gateway"
	"github.com/opencurve/curve-nbd/internal/problem"
	"github.com/opencurve/curve-nbd/vhost/internal/wire"
)

// openTimeout bounds one attempt to open a volume.
const openTimeout = 10 * time.Second

// openVolume is a connection's access to its volume.
type openVolume struct {
	*gateway.Handle
	serial   [wire.SerialSize]byte
	identity string
	// hash stands for the identity in the in-flight area, and is never 0.
	hash uint64
}

// open opens the connection's volume. It runs in the background, and retries for as long as the connection lasts.
//
// QEMU stops the whole guest while it waits for a reply, and some of its releases never reconnect after a handshake
// that has failed. So a client that reconnects gets all its replies at once, and only its queues wait for the volume.
//
// earlier are the connections to the same volume that existed when this one arrived.
func (c *conn) open(earlier []*conn) {
	tried := sync.OnceFunc(func() { close(c.tried) })
	defer c.socket.failing.OK(c)
	_ = attach.Retry(c.ctx, nil, func() error {
		defer tried()
		v, err := c.tryOpen(earlier)
		if err == nil {
			v.Introduce(c)
			_ = c.change(func() error {
				c.volume = v
				return nil
			})
		}
		if err != nil && c.ctx.Err() == nil && c.socket.failing.Fail(problem.VolumeStalled, c, err) {
			c.log.Warn("the guest waits for its volume", "error", err)
		}
		return err
	}, attach.Always)
}

func (c *conn) tryOpen(earlier []*conn) (*openVolume, error) {
	ctx, cancel := context.WithTimeout(c.ctx, openTimeout)
	defer cancel()
	// A client that reconnects sends its requests again. The old copy of a write must not land after a newer write.
	for _, other := range earlier {
		other.endIfHungUp()
		if other.ctx.Err() == nil {
			continue
		}
		select {
		case <-other.ended:
		case <-ctx.Done():
			return nil, errors.New("requests of an earlier connection are still in flight: `curve-nbd status` shows what they wait for")
		}
	}
	r := c.request()
	if c.disk.Granted != nil {
		r.Granted = c.disk.Granted(ctx)
	}
	h, err := c.socket.server.gateway.Attach(ctx, r)
	if errors.Is(err, backend.ErrNotFound) {
		return nil, fmt.Errorf("%w: bring the volume back with `curve-nbd volume recover` or `volume rename`, or remove the socket with `curve-nbd vhost rm`", err)
	} else if err != nil {
		return nil, err
	}
	identity, err := h.Identity(ctx)
	if err != nil {
		c.expectReturn(h.Attachment())
		h.Release()
		return nil, err
	}
	sum := sha256.Sum256([]byte(identity))
	v := &openVolume{Handle: h, identity: identity, hash: binary.LittleEndian.Uint64(sum[:]) | 1}
	copy(v.serial[:], cmp.Or(c.disk.Serial, DefaultSerial(identity)))
	return v, nil
}

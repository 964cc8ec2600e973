package guarantees

import (
	"errors"
	"fmt"
	"sync"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

// rival is a writer at a gateway of its own. It is the same in all cells, so only one side of a conflict varies.
type rival struct {
	diskIO
	leave func()
}

func (c *cell) openRival(takeOver bool) (*rival, error) {
	name := fmt.Sprint("rival ", c.number)
	l, err := c.storage.connect(c.ctx, name)
	if err != nil {
		return nil, err
	}
	s := vdisk.New(l.meta, l.chunks, vdisk.Options{Owner: name, TakeOver: takeOver, Deadline: testTimeout, Log: c.log.With("at", name)})
	r := &rival{leave: sync.OnceFunc(func() {
		s.Close()
		l.close()
	})}
	c.Cleanup(r.leave)
	if r.disk, err = s.Open(c.ctx, c.volume); err != nil {
		r.leave()
	}
	return r, err
}

// intrude has a rival write a word. It uses force only if the volume is not free.
func (c *cell) intrude(word string) *rival {
	c.Helper()
	r, err := c.openRival(false)
	if errors.Is(err, backend.ErrBusy) {
		r, err = c.openRival(true)
	}
	must(c, err)
	c.write(r, word)
	return r
}

package daemon

import (
	"sync"

	"github.com/opencurve/curve-nbd/nbd/kernel"
)

// lazyDriver opens the kernel.Driver at its first use.
type lazyDriver struct {
	// mu guards driver, which is nil until an open has succeeded.
	mu     sync.Mutex
	driver *kernel.Driver
}

func (d *lazyDriver) open() (*kernel.Driver, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.driver == nil {
		var err error
		if d.driver, err = kernel.Open(); err != nil {
			return nil, err
		}
	}
	return d.driver, nil
}

func (d *lazyDriver) close() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.driver == nil {
		return nil
	}
	return d.driver.Close()
}

func (d *lazyDriver) Connect(c kernel.Config) (int, error) {
	driver, err := d.open()
	if err != nil {
		return 0, err
	}
	return driver.Connect(c)
}

func (d *lazyDriver) Reconfigure(c kernel.Config) error {
	driver, err := d.open()
	if err != nil {
		return err
	}
	return driver.Reconfigure(c)
}

func (d *lazyDriver) Disconnect(index int) error {
	driver, err := d.open()
	if err != nil {
		return err
	}
	return driver.Disconnect(index)
}

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/operate/endpoint"
)

// addressEvery is how often a server looks whether the machine has its address.
const addressEvery = time.Second

// listenOrAwaitAddress opens the main port of an MDS or a chunkserver.
//
// At boot, DHCP may assign the address late. If servers exited for that reason, their restarts would follow each other
// so closely that the boot might never end, since it ends only when no unit is starting. So under systemd, a server
// that has run before reports that it has started, and waits for the address.
func (s *server) listenOrAwaitAddress(ctx context.Context, address, dataDir string) (net.Listener, error) {
	for first := true; ; first = false {
		on, err := endpoint.ListenTCP(address)
		if stored, _ := os.ReadDir(dataDir); !errors.Is(err, syscall.EADDRNOTAVAIL) || len(stored) == 0 || !s.config.Systemd.Manages() {
			if !first {
				s.config.Systemd.Waits("")
			}
			return on, err
		}
		if first {
			what := fmt.Sprintf("waiting for this machine to get the address %s; if that has changed, run `curve-nbd cluster readdress`", endpoint.Host(address))
			s.log.Warn(what)
			s.config.Systemd.Waits(what)
		}
		if !waits.Sleep(ctx, addressEvery) {
			return nil, ctx.Err()
		}
	}
}

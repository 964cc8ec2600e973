//go:build !quick

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend/remote"
	"github.com/opencurve/curve-nbd/operate/events"
	"github.com/opencurve/curve-nbd/pki"
)

func TestMDSRecordsEvents(t *testing.T) {
	t.Parallel()
	c := clusterUp(t, "--mds", "3")
	var addresses []string
	for _, m := range c.awaitHealthy().MDS {
		addresses = append(addresses, m.Address)
	}
	meta, err := remote.DialMeta(addresses, remote.MetaOptions{CallTimeout: testTimeout, Dialer: dialAs(t, pki.Admin, pki.MDS)})
	must(t, err)
	defer meta.Close()
	find := func(text string) []events.Event {
		log, err := events.NewReader(meta).Read(t.Context())
		must(t, err)
		return log.Find(events.Filter{Text: text})
	}
	await := func(action string) events.Event {
		waitFor(t, action, func() bool { return len(find(action)) > 0 })
		return find(action)[0]
	}
	c.must("cluster", "speed")
	time.Sleep(3 * time.Second)
	// A server that starts a second after the others has an event for joining.
	if all := find(""); len(all) > len(find("server joined")) {
		t.Errorf("an idle cluster has events: %v", all)
	}
	victim := c.awaitHealthy().mostLeading()
	c.kill(victim)
	if killed, e := time.Now(), await(events.Failover); e.Subject != victim || e.At.Sub(killed).Abs() > 2*time.Second {
		t.Errorf("%s was killed at %v: %v", victim, killed, e)
	}
	await("server down")
	c.must("cluster", "start")
	await("server back")
	c.must("cluster", "stop", c.awaitHealthy().mostLeading())
	waitFor(t, "the stop", func() bool { return len(find("server down")) == 2 })
	if all := find(events.Failover); len(all) != 1 {
		t.Errorf("one crash and one clean stop: %v", all)
	}
	c.must("cluster", "start")
	c.awaitHealthy()
	c.must("chunkserver", "maintain", victim, "--for", "1m")
	if e := await("chunkserver maintain"); e.Subject != victim || e.From != "127.0.0.1" || strings.HasPrefix(e.Who, "unknown") || !strings.HasPrefix(e.Certificate, "admin ") {
		t.Errorf("got %v", e)
	}
	c.must("mds", "transfer")
	await("mds transfer")
	await("mds elected")
	t.Log(find(""))
}

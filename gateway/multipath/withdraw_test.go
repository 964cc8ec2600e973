package multipath

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/opencurve/curve-nbd/storage/embedded"
)

// fate is what happens to one write of a record.
type fate int

const (
	answered    fate = iota
	requestLost      // it times out, and is not stored
	replyLost        // it times out, but is stored
	inFlight         // it is stored, and the caller waits for the reply until it gives up
)

// lossyRecords gives each write the next of its fates.
type lossyRecords struct {
	sharedRecords
	fates []fate
}

type sharedRecords = Records

func (r *lossyRecords) PutRecord(ctx context.Context, key string, data []byte, version uint64) (uint64, error) {
	f := answered
	if len(r.fates) > 0 {
		f, r.fates = r.fates[0], r.fates[1:]
	}
	if f == requestLost {
		return 0, context.DeadlineExceeded
	}
	version, err := r.sharedRecords.PutRecord(ctx, key, data, version)
	switch f {
	case replyLost:
		return 0, context.DeadlineExceeded
	case inFlight:
		<-ctx.Done()
		return 0, ctx.Err()
	}
	return version, err
}

func openRecords(t *testing.T) Records {
	store, err := embedded.OpenMemory(embedded.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return store.Meta()
}

// startGateway announces one portal of group 1, with one write at once and one after each announceEvery.
func startGateway(t *testing.T, shared Records) (stop func()) {
	portals := NewPortals("nvme", 1, shared, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(t.Context())
	go portals.Announce(ctx)
	synctest.Wait()
	portals.Add(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 4420})
	time.Sleep(time.Second)
	return func() { cancel(); synctest.Wait() }
}

// expectListed checks how many portals of other groups a gateway of group 2 lists.
func expectListed(t *testing.T, shared Records, want int) {
	t.Helper()
	others := NewPortals("nvme", 2, shared, slog.New(slog.DiscardHandler)).List(t.Context(), &net.TCPAddr{})[1:]
	if len(others) != want {
		t.Errorf("discovery lists %v, want %d portals", others, want)
	}
}

func TestStoppedGatewayLeavesDiscovery(t *testing.T) {
	for name, fates := range map[string][]fate{
		"after a renewal":                       {answered, answered},
		"during its first write":                {inFlight},
		"during a renewal":                      {answered, inFlight},
		"after lost requests":                   {answered, requestLost, requestLost},
		"after a lost reply":                    {answered, replyLost},
		"after a lost reply and a lost request": {answered, replyLost, requestLost},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				shared := openRecords(t)
				stop := startGateway(t, &lossyRecords{shared, fates})
				time.Sleep(time.Duration(len(fates)-1) * announceEvery)
				expectListed(t, shared, 1)
				stop()
				expectListed(t, shared, 0)
			})
		})
	}
}

func TestReplacedGatewayKeepsItsSuccessorInDiscovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared := openRecords(t)
		stopOld, stopNew := startGateway(t, shared), startGateway(t, shared)
		stopOld()
		expectListed(t, shared, 1)
		stopNew()
		expectListed(t, shared, 0)
	})
}

package remote

import (
	"context"
	"math"
	"slices"
	"sync"

	"github.com/opencurve/curve-nbd/internal/timing"
	"github.com/opencurve/curve-nbd/internal/waits"
)

// One goroutine at each end of a stream copies and encrypts all of its data, so a stream is limited to the speed of one
// core, which is less than a fast disk reads. A client with enough cores therefore spreads deep reads over side
// channels: further streams to the same chunkserver, which are opened under such a load and closed when they fall
// silent.
//
// Side channels are only an optimization. A chunkserver limits them separately and may refuse them, and the loss of one
// fails only its reads in flight. Changes stay on the copyset's own channel, which keeps their order.

const (
	maxSideChannels = 7
	// A channel counts as busy with busyOps operations in flight, or with busyBytes, estimated from the size of the
	// next read. Below that, sharing system calls saves more than another core adds.
	busyOps   = 16
	busyBytes = 1 << 20
)

// sideChannelsFor leaves half of the cores to the front ends.
func sideChannelsFor(cores int) int { return min(max(cores/2-1, 0), maxSideChannels) }

type sideChannel struct {
	*channel
	// wanted has a token when a read has found another channel busy, so that this one should connect.
	wanted chan struct{}
}

func newSideChannel(s *server) sideChannel {
	l := newChannel(s)
	l.state = channelDown
	return sideChannel{l, make(chan struct{}, 1)}
}

// load returns how many requests have no reply, and whether the channel has a stream.
func (l *channel) load() (requests int, up bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slots.used, l.state == channelUp
}

// channelForRead stays with one channel until that is busy, and then takes the next one that is not, or else the least busy one. So
// the channels get equal shares, in bursts that share system calls.
func (s *server) channelForRead(own *channel, bytes int64) *channel {
	best, least := own, math.MaxInt32
	channels, first := len(s.sides)+1, int(s.turn.Load())
	for i := range channels {
		l, turn := own, (first+i)%channels
		if turn > 0 {
			l = s.sides[turn-1].channel
		}
		switch requests, up := l.load(); {
		case turn > 0 && !up:
			if least < math.MaxInt32 { // Another channel was busy.
				waits.Wake(s.sides[turn-1].wanted)
			}
		case requests < busyOps && int64(requests)*bytes < busyBytes:
			s.turn.Store(int32(turn))
			return l
		case requests < least:
			best, least = l, requests
		}
	}
	return best
}

// opener opens a stream before limit ends. It stays open until life ends.
type opener func(limit, life context.Context) (*stream, error)

func (k *link) openSide(limit, life context.Context) (*stream, error) {
	st, _, err := k.openStream(limit, life, true)
	return st, err
}

// keepSide gives a side channel a stream whenever it is wanted, until the link ends.
func (k *link) keepSide(l sideChannel, open opener) {
	for range waits.Each(k.life, l.wanted) {
		if err := k.serveSide(l, open); err != nil {
			k.s.c.log.Debug("no further stream to the chunkserver", "server", k.s.id, "err", err)
			waits.Sleep(k.life, wantedFor)
		}
	}
}

// serveSide returns when the stream has ended. It returns an error only if it could not open one.
func (k *link) serveSide(l sideChannel, open opener) error {
	life, end := context.WithCancel(k.life)
	defer end()
	limit, cancel := timing.Within(life, k.s.c.where, k.s.c.opts.ConnectTimeout)
	defer cancel()
	opened := context.AfterFunc(limit, end)
	st, err := open(limit, life)
	opened()
	if err != nil {
		return err
	}

	l.up(st)
	var running sync.WaitGroup
	running.Go(func() { l.send(life) })
	running.Go(func() {
		defer end()
		_ = k.receive(l.channel, st) // If the server is lost, its main channels report that.
	})
	for range waits.Ticks(life, watchEvery) {
		if st.silent.Add(1) == giveUpAfter {
			end()
		}
	}
	running.Wait()
	select {
	case <-l.wanted: // Drop a token from before the stream was open.
	default:
	}
	l.down(errLostUnsent)
	return nil
}

// allChannels returns the channels of the copysets, the side channels and the local one.
func (s *server) allChannels() []*channel {
	all := slices.Clip(s.channels)
	for _, side := range s.sides {
		all = append(all, side.channel)
	}
	return append(all, s.local.channel)
}

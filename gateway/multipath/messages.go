package multipath

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/multipath/forward"
)

// The kinds of requests. All but the first two have JSON as their data, and in their replies.
const (
	runCommand forward.Kind = iota + 1
	detachLane              // it gets no reply
	greet
	askStatus
	attachLane
	askSize
	offerUnit
	drainGateway
	logoutLane
)

// The outcomes of requests.
const (
	served forward.Outcome = iota + 1
	// declined has the reason as its data.
	declined
	// The others say that a command has had no effect, or may be executed again.
	notHere
	inDoubt
	noMemory
)

// linkVersion changes when gateways of two releases can no longer forward to each other.
const linkVersion = 1

// greeting is the first request on a link. An address may have gone to another gateway since it was announced.
type greeting struct {
	Version                     int
	Cluster, Protocol, From, To string
	// Padding comes back as the reply. It is longer than a jumbo frame, so a network that drops large packets has no link,
	// instead of one that carries heartbeats and breaks at every write.
	Padding string
}

const greetingPadding, maxGreeting = 12 << 10, 16 << 10

func (g greeting) send(ctx context.Context, link *forward.Client) error {
	g.Version, g.Padding = linkVersion, strings.Repeat(" ", greetingPadding)
	_, err := ask[string](ctx, link, greet, g)
	if errors.Is(err, forward.ErrSilent) {
		return fmt.Errorf("%w: it hangs, or the network drops large packets: compare the MTUs", err)
	}
	return err
}

// status is the reply to askStatus, whose request is the last Version. It comes at a change, or else as a heartbeat.
type status struct {
	Version  uint64
	Draining bool `json:",omitzero"`
	// Claims is left out if the version is the same.
	Claims map[backend.VolumeID]claim `json:",omitempty"`
}

// claim is what a gateway says of a unit that it owns, or is about to own. It is only a hint, as the epoch fences.
type claim struct {
	Epoch                           backend.Epoch `json:",omitzero"`
	Trying, Ready, Leaving, Movable bool          `json:",omitzero"`
}

type laneRequest struct {
	Volume backend.VolumeID
	Host   string
	Unit   string
	Hello  []byte
}

type laneGrant struct {
	Lane  uint32
	Stamp uint64
}

// offer asks a gateway whether it can serve a unit, and with From, to take it from the open with that epoch.
type offer struct {
	Volume string
	Spec   []byte
	From   backend.Epoch
	// Units is how many the owner has.
	Units int
	history
}

// ask makes a request with JSON.
func ask[Reply any](ctx context.Context, link *forward.Client, kind forward.Kind, request any) (reply Reply, _ error) {
	data, err := json.Marshal(request)
	if err != nil {
		return reply, err
	}
	f, err := link.Ask(ctx, forward.Frame{Kind: kind, Data: [][]byte{data}})
	if err != nil {
		return reply, err
	} else if f.Outcome != served {
		return reply, fmt.Errorf("it answers %.300q", f.Data[0])
	}
	err = json.Unmarshal(f.Data[0], &reply)
	return reply, err
}

// answer serves a request with JSON.
func answer[Request, Reply any](link *forward.Link, id uint64, data []byte, serve func(context.Context, Request) (Reply, error)) {
	var request Request
	var reply Reply
	err := json.Unmarshal(data, &request)
	if err == nil {
		reply, err = serve(link.Context(), request)
	}
	if err == nil {
		data, err = json.Marshal(reply)
	}
	outcome := served
	if err != nil {
		outcome, data = declined, []byte(err.Error())
	}
	link.Send(&forward.Frame{ID: id, Outcome: outcome, Len: int64(len(data)), Data: [][]byte{data}}, nil)
}

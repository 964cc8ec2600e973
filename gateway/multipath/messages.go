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

// The kinds of requests. All except runCommand and detachLane carry JSON as the data of the request and the reply.
const (
	runCommand forward.Kind = iota + 1
	detachLane              // gets no reply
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
	// declined means that the request has failed. The data of the reply is the text of the error.
	declined
	// The remaining outcomes are for commands, and allow the sender to route the command again. notHere means that the
	// lane or the unit is gone.
	notHere
	// inDoubt means that the write may be late. The reply's Stamp is the owner's present change number.
	inDoubt
	// noMemory means that the owner had no memory for the command.
	noMemory
)

// linkVersion changes when gateways of two releases can no longer forward to each other.
const linkVersion = 1

// greeting is the first request on a link. It names the gateway that the sender expects, because another gateway may
// have taken over the address since it was announced.
type greeting struct {
	Version                     int
	Cluster, Protocol, From, To string
	// Padding is echoed in the reply, and is longer than a jumbo frame. On a network that drops large packets the link
	// thus never comes up. Otherwise it would carry heartbeats and break at every write.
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

// status is the reply to askStatus, whose request is the last Version that the sender has seen. The reply is sent as
// soon as the version differs, or else after one heartbeat.
type status struct {
	Version  uint64
	Draining bool `json:",omitzero"`
	// Claims is left out if the version is the same.
	Claims map[backend.VolumeID]claim `json:",omitempty"`
}

// claim is what a gateway announces about a unit that it owns or is about to own. It is only a hint for routing; the
// epoch does the fencing.
type claim struct {
	// Epoch is that of the gateway's open, or 0 if it does not have the volume.
	Epoch backend.Epoch `json:",omitzero"`
	// Trying says that the gateway is opening the volume, Ready that it serves the unit, and Leaving that it is handing
	// the unit over. Movable says that the volume has no other kind of client there.
	Trying, Ready, Leaving, Movable bool `json:",omitzero"`
}

// laneRequest is the request of attachLane.
type laneRequest struct {
	Volume backend.VolumeID
	Host   string
	Unit   string
	Hello  []byte
}

// laneGrant is the reply to attachLane: the id of the new lane, and the owner's present change number.
type laneGrant struct {
	Lane  uint32
	Stamp uint64
}

// offer asks a gateway whether it can serve a unit. If From is set, it asks the gateway to take the volume from the open
// with that epoch.
type offer struct {
	Volume string
	Spec   []byte
	From   backend.Epoch
	// Units is the number of units that the owner has.
	Units int
	history
}

// ask sends a request as JSON, and decodes the reply.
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

// answer decodes a JSON request, passes it to serve, and sends the reply or the error.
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

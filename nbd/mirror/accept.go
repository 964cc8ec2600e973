package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/backend/pb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/nbd"
)

// maxIncomingRounds bounds the rounds that a gateway receives at a time, and thus the memory for them.
const maxIncomingRounds = 32

// Accept serves a connection from another site until that site hangs up.
func (s *Service) Accept(ctx context.Context, conn io.ReadWriteCloser, peer nbd.MirrorPeer) {
	life, fail := context.WithCancelCause(ctx)
	l := newLink(conn, fail)
	defer l.close()
	var first request
	var last answer
	err := l.receive(&first)
	if err == nil {
		err = s.serve(life, l, first, peer)
	}
	if err == nil && first.Step == stepCheck && first.Hello.Role == "" {
		last.Encrypted, err = s.encryptedAfter(life, first.Hello)
	}
	last.CannotSend = s.whyCannotSend(first.Hello.Mirror)
	l.end(last, err)
}

// end sends the last answer, and waits until the other site hangs up. Closing a connection with unread data would reset
// it, and the answer could be lost.
func (l *link) end(a answer, err error) {
	defer time.AfterFunc(silence, func() { _ = l.conn.Close() }).Stop()
	if err != nil {
		a = answer{Status: pb.StatusOf(err), Error: fmt.Sprintf("%.1000v", err), Refused: isRefusal(err)}
	}
	if l.send(a) == nil {
		_, _ = io.Copy(io.Discard, l.in)
	}
}

// serve checks the other site's access to the mirror, and carries out the first request of a connection.
func (s *Service) serve(ctx context.Context, l *link, first request, peer nbd.MirrorPeer) error {
	h := first.Hello
	if err := s.checkHello(ctx, h); err != nil {
		return err
	}
	r, err := s.load(ctx, h.Mirror)
	if errors.Is(err, backend.ErrNotFound) {
		r, err = s.create(ctx, h, peer, first.Step == stepCheck)
	}
	for _, m := range r.Members {
		err = cmp.Or(err, denied(peer.MayWrite(ctx, m.Name, m.Volume)))
	}
	if err != nil {
		if first.Step == stepOffer && errors.Is(err, backend.ErrDenied) {
			s.noteDenied(ctx, r, err)
		}
		return err
	}
	switch first.Step {
	case stepCheck, stepCreate:
		if h.Role != "" {
			return s.noteContact(ctx, r, h)
		}
		if len(r.Members) == 1 && len(h.Volumes) == 1 && h.Volumes[0].Name != r.Members[0].Name {
			return refuse(backend.ErrInvalid, "the volume of this mirror is named %s there: use that name in --to", r.Members[0].Name)
		}
		return nil
	case stepRelease:
		return s.noteRelease(ctx, h)
	case stepOffer:
		h.Role = pairing.Primary
		if err := s.noteContact(ctx, r, h); err != nil {
			return err
		}
		return s.receive(ctx, l, h)
	case stepDiscard:
		return s.discard(ctx, h)
	case stepJoin:
		if in, found := s.incomingRounds.Load(h.Mirror + h.Worker); found {
			return in.(*roundWriter).serveConn(l)
		}
		return fmt.Errorf("%w: this gateway does not receive that round", backend.ErrNotFound)
	}
	return errMalformed
}

// noteDenied records why a secondary denies its primary access. The next round that arrives clears the error.
func (s *Service) noteDenied(ctx context.Context, r stored, why error) {
	if text := textOf(fmt.Errorf("this site refuses its primary: %w", why)); r.State.Receives() && r.Worker == "" && r.Error != text {
		r.Error, r.Refused = text, true
		_, _ = s.put(ctx, pairing.Update{Record: r.Record, Version: r.version}) // on failure, the primary's next attempt repeats this
	}
}

func denied(err error) error {
	if err != nil {
		return refusal{err}
	}
	return nil
}

func (s *Service) checkHello(ctx context.Context, h hello) error {
	if h.Protocol != protocol {
		return refuse(backend.ErrNotSupported, "it has version %d of the protocol of mirrors, not %d: upgrade the older site", protocol, h.Protocol)
	} else if !pairing.ValidID(h.Mirror) {
		return errMalformed
	} else if err := s.checkSupported(); err != nil {
		return refusal{err}
	} else if s.onlySends() {
		return refusal{pairing.ErrOnlySends}
	}
	own, err := s.Meta.ClusterID(ctx)
	if err == nil && own == h.Store {
		return refuse(backend.ErrInvalid, "it is the same store, or a copy of its files: name a gateway of another store, or use `volume clone`")
	}
	return err
}

// create creates the record and the volumes of a new secondary. With try, it only checks whether that would succeed.
func (s *Service) create(ctx context.Context, h hello, peer nbd.MirrorPeer, try bool) (stored, error) {
	if len(h.Volumes) == 0 {
		return stored{}, refuse(backend.ErrNotFound, "it has no such mirror any more: end the mirror here too with `volume mirror rm`, or begin a new copy with `volume mirror set --to`")
	}
	u := pairing.Update{Room: h.Room, Try: try, Record: pairing.Record{
		Format: pairing.Format, ID: h.Mirror, State: pairing.Secondary, Every: h.Every, Fresh: s.Now(), Members: make([]pairing.Member, len(h.Volumes)),
	}}
	if err := u.Record.Check(); err != nil {
		return stored{}, err
	}
	for _, v := range h.Volumes {
		if err := peer.MayCreate(ctx, v.Name); err != nil {
			return stored{}, refusal{err}
		}
		if err := s.Gateway.CheckSpec(ctx, backend.VolumeSpec{Encrypt: v.Encrypt}); errors.Is(err, backend.ErrUnreachable) {
			return stored{}, err
		} else if err != nil {
			return stored{}, refusal{fmt.Errorf("it cannot encrypt the secondary, and the mirror has no --plaintext: %w", err)}
		}
		u.Create = append(u.Create, backend.VolumeSpec{Name: v.Name, Size: v.Size, Geometry: v.Geometry, Pool: h.Pool, Encrypt: v.Encrypt})
	}
	if s.Room != nil && h.Room > s.Room() {
		return stored{}, refuse(backend.ErrNoSpace, "the first copy needs %s, and its disk has %s: free some space there", plain.Size(h.Room), plain.Size(s.Room()))
	}
	switch r, err := s.put(ctx, u); {
	case errors.Is(err, backend.ErrExists):
		return r, refusal{fmt.Errorf("%w: a mirror overwrites no volume, so name another in --to, or rename that one", err)}
	case errors.Is(err, backend.ErrConflict):
		return s.load(ctx, h.Mirror)
	default:
		return r, cmp.Or(err, s.noteCreated(ctx, peer, r.Members, u.Create))
	}
}

// noteCreated reports the volumes that another site has created, and gives that site access to them. It continues even
// if that site hangs up.
func (s *Service) noteCreated(ctx context.Context, peer nbd.MirrorPeer, members []pairing.Member, specs []backend.VolumeSpec) (err error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), silence)
	defer cancel()
	for i, m := range members {
		if s.Created != nil {
			s.Created(peer, specs[i])
		}
		err = cmp.Or(err, peer.Created(ctx, m.Name, m.Volume))
	}
	return err
}

// noteRelease serves stepRelease. If this secondary shows the other site's last round, it becomes Released, and may then
// be promoted without force.
func (s *Service) noteRelease(ctx context.Context, h hello) error {
	errLate := errors.New("a command has made the release needless")
	err := s.work(ctx, h.Mirror, func(r *stored) error {
		all, err := s.histories(ctx, r.Record)
		if err != nil || r.State != pairing.Secondary || !r.Whole() || versionOf(all[0].named(h.Round.Name)) != r.Members[0].Shown {
			return cmp.Or(err, errLate)
		}
		r.State = pairing.Released
		return nil
	}, func(*worker) error { return nil })
	if errors.Is(err, errLate) {
		return nil
	}
	return err
}

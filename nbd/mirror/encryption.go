package mirror

import (
	"context"
	"errors"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/backend/pairing"
	"github.com/opencurve/curve-nbd/internal/each"
	"github.com/opencurve/curve-nbd/nbd/client"
	"github.com/opencurve/curve-nbd/nbd/lazyimport"
)

// A round carries plaintext, and each site encrypts with keys of its own. So the sender checks before each round that
// its encrypted volumes stay encrypted on the way, and at the other site.

// encryptedMembers says which volumes of a mirror are encrypted at this site.
func (s *Service) encryptedMembers(ctx context.Context, r pairing.Record) ([]bool, error) {
	return each.Try(r.Members, func(m pairing.Member) (bool, error) {
		v, err := s.Gateway.Volume(ctx, m.Name)
		return v.Encrypted(), err
	})
}

// encryptedAfter is encryptedMembers for a mirror that the other site has probed, and that may not exist yet.
func (s *Service) encryptedAfter(ctx context.Context, h hello) ([]bool, error) {
	r, err := s.load(ctx, h.Mirror)
	if errors.Is(err, backend.ErrNotFound) {
		return each.Map(h.Volumes, func(v volumeSpec) bool { return v.Encrypt }), nil
	} else if err != nil {
		return nil, err
	}
	return s.encryptedMembers(ctx, r.Record)
}

// checkEncrypted refuses a gateway of the other site, by its URI and its answer, if encrypted data would be plain there.
func (s *Service) checkEncrypted(ctx context.Context, r pairing.Record, gateway string, theirs answer) error {
	const orAsk = ", or repeat `volume mirror set --to` with --plaintext"
	ours, err := s.encryptedMembers(ctx, r)
	t, _ := client.ParseURI(gateway) // it has answered
	for i := 0; i < len(ours) && !r.Peer.Plaintext; i++ {
		switch name := r.Members[i].Name; {
		case !ours[i]:
		case !t.Encrypted && !lazyimport.IsLocal(t):
			return refuse(backend.ErrInvalid, "%q is encrypted, but the link to %s is not: use nbds://"+orAsk, name, gateway)
		case i >= len(theirs.Encrypted) || !theirs.Encrypted[i]:
			return refuse(backend.ErrInvalid, "%q is encrypted, but its copy at the other site is not: begin a new mirror, whose secondary a site of 0.6.0 encrypts"+orAsk, name)
		}
	}
	return err
}

package pb

import (
	"math"

	"github.com/opencurve/curve-nbd/backend"
)

// AskOffer is an id that no copyset has. With an ASK for it, a client says that it knows positions and OFFER. A server
// that knows them too answers with OFFER. One of release 0.5.0 answers as for any unknown copyset.
const AskOffer backend.CopysetID = math.MaxUint32 - 1

// Secret is a random value that only the two ends of a stream know.
type Secret [32]byte

// Offer says that a chunkserver serves reads as a follower, and how a client on its machine gets a local stream.
type Offer struct {
	// The client begins the local connection with Ticket, and the server answers with Proof.
	Ticket, Proof Secret
	// Site is the server's LocalNet.Site, and Name that of its listener. Both are "" if it offers no local stream.
	Site, Name string
}

// offerHead is the fixed part of OFFER:
//
//	 0 type=68 | 1 zero u24 | 4 length of site u16 | 6 length of name u16
//	 8 ticket, 32 bytes
//	40 proof, 32 bytes
//	72 site, name
const offerHead = 72

// maxSite bounds the site and the name of an offer.
const maxSite = 1024

// AppendOffer appends an OFFER frame.
func AppendOffer(b []byte, o Offer) []byte {
	b = append(b, byte(TypeOffer), 0, 0, 0)
	b = le.AppendUint16(b, uint16(len(o.Site)))
	b = le.AppendUint16(b, uint16(len(o.Name)))
	b = append(append(b, o.Ticket[:]...), o.Proof[:]...)
	return append(append(b, o.Site...), o.Name...)
}

// ReadOffer reads an OFFER frame.
func ReadOffer(b []byte) (Offer, error) {
	if err := checkHead(b, TypeOffer, offerHead); err != nil {
		return Offer{}, err
	}
	site, name := int(le.Uint16(b[4:])), int(le.Uint16(b[6:]))
	switch {
	case b[1]|b[2]|b[3] != 0:
		return Offer{}, badFrame("reserved bytes of OFFER are not zero")
	case site > maxSite || name > maxSite:
		return Offer{}, badFrame("a site of %d and a name of %d bytes, at most %d", site, name, maxSite)
	case len(b) != offerHead+site+name:
		return Offer{}, badFrame("OFFER of %d bytes, its fields make it %d", len(b), offerHead+site+name)
	}
	texts := b[offerHead:]
	return Offer{Ticket: Secret(b[8:]), Proof: Secret(b[40:]), Site: string(texts[:site]), Name: string(texts[site:])}, nil
}

package dhchap

import (
	"bytes"
	"crypto/hmac"
	"errors"
	"hash"
	"slices"
)

// The host sends Negotiate, and gets a Challenge. Its Reply proves its secret, and may challenge the subsystem in turn.
// Success1 answers that, and the host then confirms with Success2. Either side may send a failure instead.

// kind is the first two bytes of a message.
type kind uint16

const (
	negotiate kind = 0x0000
	challenge kind = 0x0101
	reply     kind = 0x0201
	success1  kind = 0x0301
	success2  kind = 0x0401
	failure2  kind = 0xf000
	failure1  kind = 0xf100
)

// The explanations in a failure1.
const (
	failed byte = 1 + iota
	protocolUnusable
	channelUnusable
	hashUnusable
	groupUnusable
	wrongPayload
	wrongMessage
)

const (
	// A Negotiate has a short header and descriptors of protocols. Each lists up to listSize hashes, and then groups.
	shortHeader, longHeader  = 8, 16
	descriptorSize, listSize = 64, 30
	protocolDHCHAP           = 1
)

// Exchange is one authentication of one queue.
type Exchange struct {
	Host, Subsystem string
	// Accepted are the secrets of which the host must know one. Own is that of the subsystem, or nil.
	Accepted []Secret
	Own      *Secret
	// Proven is the index of the secret that the host knows, after a success.
	Proven int

	expected    kind
	over        bool
	err         error
	answer      []byte
	transaction uint16
	hash        func() hash.Hash
	// sequence and challenge were sent to the host. exponent and shared are nil without a Diffie-Hellman group.
	sequence, challenge, exponent, shared []byte
}

// Outcome says whether the exchange is over, and then why it has failed, or nil.
func (e *Exchange) Outcome() (over bool, err error) { return e.over && e.answer == nil, e.err }

// Put takes a message of the host.
func (e *Exchange) Put(m []byte) {
	switch {
	case len(m) < shortHeader:
		e.fail(wrongPayload, "a message is too short")
	case kind(le.Uint16(m)) == failure2:
		e.over, e.answer, e.err = true, nil, errors.New("the host has rejected the subsystem: compare its --dhchap-ctrl-secret with that of `chap set --mutual`")
	case e.over || e.answer != nil || kind(le.Uint16(m)) != e.expected:
		e.fail(wrongMessage, "a message is out of sequence")
	case e.expected == negotiate:
		e.negotiate(m)
	case le.Uint16(m[4:]) != e.transaction:
		e.fail(wrongPayload, "a message belongs to another transaction")
	case e.expected == reply:
		e.verify(m)
	default:
		e.over = true
	}
}

// Take returns the next message for the host.
func (e *Exchange) Take() []byte {
	if e.answer == nil {
		e.fail(wrongMessage, "the host asks for a message when it should send one")
	}
	m := e.answer
	e.answer = nil
	return m
}

func (e *Exchange) message(k kind, rest ...byte) []byte {
	return append(le.AppendUint16(le.AppendUint32(nil, uint32(k)), e.transaction), rest...)
}

func (e *Exchange) fail(explanation byte, reason string) {
	e.over, e.err, e.answer = true, errors.New(reason), e.message(failure1, 1, explanation)
}

func (e *Exchange) negotiate(m []byte) {
	e.transaction = le.Uint16(m[4:])
	secureChannel, length := m[6], descriptorSize*int(m[7])
	if secureChannel != 0 {
		e.fail(channelUnusable, "the host asks for TLS, which is not supported: connect without it")
		return
	} else if len(m) < shortHeader+length {
		e.fail(wrongPayload, "the list of protocols is cut off")
		return
	}
	for d := range slices.Chunk(m[shortHeader:][:length], descriptorSize) {
		if d[0] == protocolDHCHAP {
			e.choose(d[4:][:min(d[2], listSize)], d[4+listSize:][:min(d[3], listSize)])
			return
		}
	}
	e.fail(protocolUnusable, "the host does not offer DH-HMAC-CHAP")
}

// choose answers the host's lists with a challenge.
func (e *Exchange) choose(hashIDs, groups []byte) {
	i := slices.IndexFunc(hashIDs, func(id byte) bool { return hashes[id] != nil })
	group, public := byte(groupNone), []byte(nil)
	switch {
	case i < 0:
		e.fail(hashUnusable, "the host offers none of SHA-256, SHA-384 and SHA-512")
		return
	case slices.Contains(groups, group2048):
		e.exponent = random(32)
		group, public = group2048, power([]byte{2}, e.exponent)
	case !slices.Contains(groups, groupNone):
		e.fail(groupUnusable, "the host offers neither of the Diffie-Hellman groups ffdhe2048 and null")
		return
	}
	e.hash, e.expected = hashes[hashIDs[i]], reply
	e.sequence, e.challenge = random(4), random(e.hash().Size())
	e.sequence[0] |= 1 // zero is reserved
	header := le.AppendUint16(e.message(challenge, byte(len(e.challenge)), 0, hashIDs[i], group), uint16(len(public)))
	e.answer = slices.Concat(header, e.sequence, e.challenge, public)
}

func (e *Exchange) verify(m []byte) {
	n, valueLen := len(e.challenge), 0
	if e.exponent != nil {
		valueLen = valueBytes
	}
	if len(m) < longHeader+2*n+valueLen || int(m[6]) != n || int(le.Uint16(m[10:])) != valueLen {
		e.fail(wrongPayload, "the reply has wrong lengths")
		return
	}
	mutual, sequence, response, counter := m[8] != 0, m[12:longHeader], m[longHeader:][:n], m[longHeader+n:][:n]
	if e.exponent != nil {
		e.shared = power(m[longHeader+2*n:][:valueLen], e.exponent)
		if e.shared == nil {
			e.fail(wrongPayload, "the Diffie-Hellman value of the host is invalid")
			return
		}
	}
	e.Proven = slices.IndexFunc(e.Accepted, func(s Secret) bool {
		return hmac.Equal(response, e.respond(s, e.challenge, e.sequence, "HostHost", e.Host, e.Subsystem))
	})
	e.answer = append(e.message(success1, byte(n), 0), make([]byte, longHeader-shortHeader)...)
	switch {
	case len(e.Accepted) == 0:
		e.fail(failed, "the subsystem has no secret for this host: set one with `chap set`")
	case e.Proven < 0:
		e.fail(failed, "the secret is wrong: compare the host's --dhchap-secret with that of `chap set`")
	case !mutual:
		e.over = true
	case e.Own == nil:
		e.fail(failed, "the host asks the subsystem to authenticate itself: give it a secret with `chap set --mutual`")
	case bytes.Equal(counter, e.challenge):
		e.fail(failed, "the host has sent the challenge back")
	default:
		e.expected, e.answer[shortHeader] = success2, 1
		e.answer = append(e.answer, e.respond(*e.Own, counter, sequence, "Controller", e.Subsystem, e.Host)...)
	}
}

// respond computes the proof that the holder of a secret gives to its peer.
func (e *Exchange) respond(s Secret, challenge, sequence []byte, role, holder, peer string) []byte {
	if e.shared != nil {
		h := e.hash()
		h.Write(e.shared)
		challenge = mac(e.hash, h.Sum(nil), challenge)
	}
	message := le.AppendUint16(slices.Concat(challenge, sequence), e.transaction)
	return mac(e.hash, s.key(holder), append(message, "\x00"+role+holder+"\x00"+peer...))
}

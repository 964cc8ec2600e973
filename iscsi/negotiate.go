package iscsi

import (
	"errors"
	"fmt"
)

// Faults of an initiator in a negotiation. They are wrapped with the key.
var (
	errRenegotiated = errors.New("key was negotiated before")
	errWrongPhase   = errors.New("key does not belong here")
	errWrongSender  = errors.New("key is not an initiator's")
	errBadOffer     = errors.New("value cannot be offered")
	errNoDigest     = errors.New("initiator does without a digest that is required")
)

// names are the declarations that say who the initiator is, and what it logs in to.
type names struct {
	initiator, target, alias string
	hasTarget, discovery     bool
}

// maxAlias is the length of an alias, RFC 7143 13.7.
const maxAlias = 255

func (n *names) setInitiator(v string) (err error) {
	n.initiator, err = ParseName(v)
	return err
}

// setTarget accepts any name: no target is found for an invalid one.
func (n *names) setTarget(v string) error {
	if name, err := ParseName(v); err == nil {
		v = name
	}
	n.target, n.hasTarget = v, true
	return nil
}

func (n *names) setAlias(v string) error {
	if len(v) > maxAlias {
		return fmt.Errorf("%w: alias of %d bytes, at most %d", errBadOffer, len(v), maxAlias)
	}
	n.alias = v
	return nil
}

func (n *names) setSessionType(v string) error {
	switch v {
	case "Normal":
		n.discovery = false
	case "Discovery":
		n.discovery = true
	default:
		return fmt.Errorf("%w: %q", errSessionType, clip(v))
	}
	return nil
}

var errSessionType = errors.New("unknown session type")

// Negotiation is the negotiation of keys of one connection, from the target's side.
type Negotiation struct {
	settings    Settings
	agreed      Parameters
	names       names
	seen        map[string]string
	sendTargets *string
	declaredOwn bool
	leading     bool
	namesFixed  bool // the policy was asked about them
}

// newNegotiation starts from the defaults of RFC 7143. leading says that the
// connection opens its session rather than joins one.
func newNegotiation(s Settings, leading bool) *Negotiation {
	n := &Negotiation{settings: s, agreed: defaultParameters, seen: make(map[string]string), leading: leading}
	n.agreed.MaxRecvDataSegmentLength = s.MaxRecvDataSegmentLength
	return n
}

// Receive takes the pairs of one text and returns the answers, in the same
// order. An error is a protocol error: it ends the login, or the text exchange.
// Login serves AuthMethod and the keys of CHAP.
func (n *Negotiation) Receive(phase Phase, pairs []Pair) ([]Pair, error) {
	// The answers of other keys depend on these, wherever in the text they are.
	answered := make(map[string]string)
	for _, key := range []string{keySessionType, keyMaxBurstLength} {
		if v, ok := lookup(pairs, key); ok {
			a, err := n.receive(phase, key, v)
			if err != nil {
				return nil, err
			}
			answered[key] = a
		}
	}
	var answers []Pair
	for _, p := range pairs {
		a, ok := answered[p.Key]
		if !ok {
			var err error
			if a, err = n.receive(phase, p.Key, p.Value); err != nil {
				return nil, err
			}
		}
		if a != noAnswer {
			answers = append(answers, Pair{p.Key, a})
		}
	}
	return answers, nil
}

func (n *Negotiation) receive(phase Phase, key, value string) (string, error) {
	fail := func(err error) (string, error) { return "", fmt.Errorf("iscsi: %s: %w", key, err) }
	r, ok := rules[key]
	if !ok { // X- and X# keys too: we know none (RFC 7143 6.2)
		if value == valueNotUnderstood {
			return noAnswer, nil // what would be an answer to us must not be answered again
		}
		return valueNotUnderstood, nil
	}
	if r.targetOnly {
		return fail(errWrongSender)
	}
	if r.phases&phase == 0 || r.leadingOnly && !n.leading && key != keySessionType {
		return fail(errWrongPhase)
	}
	if before, said := n.seen[key]; n.namesFixed && isIdentity(key) && (!said || before != value) {
		return fail(errWrongPhase) // or the policy would have judged another login
	}
	if phase != PhaseFullFeature {
		before, ok := n.seen[key]
		if ok && before == value && isDeclaration(key) {
			return noAnswer, nil // said again in the next stage, as some initiators do
		}
		if ok {
			return fail(errRenegotiated)
		}
		n.seen[key] = value
	}
	if value == valueReject || value == valueIrrelevant || value == valueNotUnderstood {
		return fail(fmt.Errorf("%w: %s is an answer", errBadOffer, value))
	}
	if r.notInDiscovery && n.names.discovery {
		return valueIrrelevant, nil
	}
	answer, err := r.answer(n, value)
	if err != nil {
		return fail(err)
	}
	return answer, nil
}

// isDeclaration says whether a key is declared, not negotiated.
func isDeclaration(key string) bool {
	switch key {
	case keyInitiatorName, keyTargetName, keyInitiatorAlias, keySessionType:
		return true
	}
	return false
}

// isIdentity says whether a declaration is one of names.
func isIdentity(key string) bool { return isDeclaration(key) && key != keyInitiatorAlias }

// declareSegment sets the longest data segment that the initiator receives. A declaration
// cannot be rejected, so an invalid one is an error.
func (n *Negotiation) declareSegment(value string) (string, error) {
	v, err := parseNumber(value)
	if err != nil {
		return "", err
	}
	if v < 512 || v > maxDataSegment {
		return "", fmt.Errorf("%w: %d, must be 512 to %d", errBadOffer, v, maxDataSegment)
	}
	n.agreed.MaxSendDataSegmentLength = uint32(v)
	return noAnswer, nil
}

// declare returns what the target declares by itself in the operational stage:
// once its own MaxRecvDataSegmentLength.
func (n *Negotiation) declare() []Pair {
	if n.declaredOwn {
		return nil
	}
	n.declaredOwn = true
	return []Pair{{keyMaxRecvDataSegmentLength, fmt.Sprint(n.settings.MaxRecvDataSegmentLength)}}
}

// SendTargets returns the value of SendTargets in the last text, once.
func (n *Negotiation) SendTargets() (string, bool) {
	if n.sendTargets == nil {
		return "", false
	}
	v := *n.sendTargets
	n.sendTargets = nil
	return v, true
}

// Parameters returns what is agreed so far. After an error the full feature phase must not begin.
func (n *Negotiation) Parameters() (Parameters, error) {
	p := n.agreed
	if !n.declaredOwn { // the initiator holds us to the default then
		p.MaxRecvDataSegmentLength = DefaultDataSegment
	}
	// An initiator that lowers MaxBurstLength only leaves FirstBurstLength at a
	// default above it, which RFC 7143 13.14 forbids.
	p.FirstBurstLength = min(p.FirstBurstLength, p.MaxBurstLength)
	if n.settings.RequireHeaderDigest && p.HeaderDigest == DigestNone {
		return p, fmt.Errorf("iscsi: %w: %s", errNoDigest, keyHeaderDigest)
	}
	if n.settings.RequireDataDigest && p.DataDigest == DigestNone {
		return p, fmt.Errorf("iscsi: %w: %s", errNoDigest, keyDataDigest)
	}
	return p, nil
}

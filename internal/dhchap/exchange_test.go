package dhchap

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// These were made with `nvme gen-dhchap-key`. The tests with Linux show that it computes the same proofs.
const (
	plainSecret       = "DHHC-1:00:fEYrsBjVPpwvo7aQPBD8IkSBu8OvYb+AJNyU3u5sVi2H6EJN:"
	transformedSecret = "DHHC-1:03:xFTdfiooFnXkmPZchDcoGBq2E6dzR88/6wNfGmHLerisX4FUZEH2lWve4cZaeVlSjjU/d1L+Vtq4bW3TRhKRGeWIGnI=:"
)

func secret(text string) *Secret {
	s, _ := ParseSecret([]byte(text))
	return &s
}

func newExchange() *Exchange {
	return &Exchange{Host: "h", Subsystem: "s", Accepted: []Secret{*secret(plainSecret)}, Own: secret(transformedSecret)}
}

func negotiation(hash, group byte) []byte {
	return []byte{4: 7, 7: 1, 8: protocolDHCHAP, 10: 1, 11: 1, 12: hash, 42: group, 71: 0}
}

// replyTo returns a host's answer to a challenge, and the proof that it expects of the subsystem.
func replyTo(m []byte, own string, mutual byte) (answer, proof []byte) {
	n, host, public := int(m[6]), Exchange{hash: hashes[m[8]], transaction: 7}, []byte(nil)
	if exponent := random(32); m[9] == group2048 {
		public, host.shared = power([]byte{2}, exponent), power(m[longHeader+n:], exponent)
	}
	sequence, counter := random(4), random(n)
	response := host.respond(*secret(own), m[longHeader:][:n], m[12:longHeader], "HostHost", "h", "s")
	return slices.Concat(host.message(reply, m[6], 0, mutual, 0, m[10], m[11]), sequence, response, counter, public),
		host.respond(*secret(transformedSecret), counter, sequence, "Controller", "s", "h")
}

func TestOnlyAFreshProofOfTheSecretAuthenticates(t *testing.T) {
	for i := range byte(12) {
		hash, group, mutual := 1+i/4, i/2%2, i%2
		var recorded []byte
		for _, tc := range [][2]string{{plainSecret, "<nil>"}, {"", "secret is wrong"}, {transformedSecret, "secret is wrong"}} {
			e := newExchange()
			e.Put(negotiation(hash, group))
			answer, proof := replyTo(e.Take(), cmp.Or(tc[0], plainSecret), mutual)
			if tc[0] != "" { // else it is a replay
				recorded = answer
			}
			e.Put(recorded)
			if bytes.HasSuffix(e.Take(), proof) {
				e.Put(e.message(success2, 0, 0))
			}
			if over, err := e.Outcome(); !over || !strings.Contains(fmt.Sprint(err), tc[1]) {
				t.Errorf("hash %d, group %d, mutual %d: over is %v with %v, want %s", hash, group, mutual, over, err, tc[1])
			}
		}
	}
}

func TestSecretWithATypingErrorIsRefused(t *testing.T) {
	for i := range plainSecret {
		if _, err := ParseSecret([]byte(plainSecret[:i] + "z" + plainSecret[i+1:])); (err == nil) != (plainSecret[i] == 'z') {
			t.Errorf("byte %d: %v", i, err)
		}
	}
}

func FuzzNoMessagesAuthenticateWithoutTheSecret(f *testing.F) {
	for group := range byte(2) {
		e := newExchange()
		e.Put(negotiation(1, group))
		answer, _ := replyTo(e.Take(), plainSecret, 1)
		f.Add(negotiation(1, group), answer, e.message(success2, 0, 0), byte(7))
	}
	f.Fuzz(func(t *testing.T, a, b, c []byte, takes byte) {
		e := newExchange()
		for i, m := range [][]byte{a, b, c} {
			e.Put(m)
			if takes>>i&1 != 0 {
				e.Take()
			}
			if over, err := e.Outcome(); over && err == nil {
				t.Fatal("the host is authenticated")
			}
		}
	})
}

func FuzzSecretThatIsAcceptedHasAValidLength(f *testing.F) {
	f.Add([]byte(transformedSecret))
	f.Fuzz(func(t *testing.T, text []byte) {
		if s, err := ParseSecret(text); err == nil && !slices.Contains([]int{32, 48, 64}, len(s.key("h"))) {
			t.Errorf("a key of %d bytes", len(s.key("h")))
		}
	})
}

//go:build !amd64

package xts

type vectorCipher struct{}

func newVectorCipher(*[KeySize]byte) *vectorCipher { return nil }

func (*vectorCipher) run([]byte, []byte, uint64, bool) {}

package bulk

import (
	"bytes"
	"hash/crc32"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"testing/iotest"

	"pgregory.net/rapid"
)

func random(n int) []byte {
	p := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{byte(n)}).Read(p)
	return p
}

func receive(t *testing.T, sent []byte) []byte {
	p, err := Read(iotest.HalfReader(bytes.NewReader(sent)), len(sent))
	if err != nil || !bytes.Equal(p, sent) {
		t.Fatalf("%d bytes were not read as sent: %v", len(sent), err)
	}
	return p
}

func TestChecksumsAreThoseOfTheBytes(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		sent := random(rapid.IntRange(15, 300).Draw(rt, "blocks")*blockBytes + rapid.IntRange(-200, 200).Draw(rt, "more"))
		skip, header := rapid.IntRange(0, 200).Draw(rt, "old header"), random(rapid.IntRange(0, 300).Draw(rt, "header"))
		entry := Prepend(header, receive(t, sent)[skip:])
		if !bytes.Equal(entry, slices.Concat(header, sent[skip:])) {
			rt.Fatal("the entry is not header and payload")
		}
		crc := rapid.Uint32().Draw(rt, "crc")
		for _, p := range [][]byte{entry, entry[5000:], entry[:len(entry)-1]} {
			if got, want := Update(crc, p), crc32.Update(crc, castagnoli, p); got != want {
				rt.Fatalf("checksum of %d bytes: %#x, want %#x", len(p), got, want)
			}
		}
	})
}

func TestDamageAfterTheReceiptGetsNoNewChecksum(t *testing.T) {
	sent := random(1 << 20)
	p := receive(t, sent)
	p[12345] ^= 1
	if Update(0, p) != crc32.Checksum(sent, castagnoli) {
		t.Error("the damaged bytes were summed again")
	}
}

func TestOnlyTheFirstEntrySharesTheBuffer(t *testing.T) {
	payload := receive(t, random(1<<20))
	first, second := Prepend([]byte{1}, payload), Prepend([]byte{2}, payload)
	if shared := &first[1] == &payload[0]; !shared || first[0] != 1 || second[0] != 2 {
		t.Errorf("shared: %v, headers %d and %d", shared, first[0], second[0])
	}
}

func TestMemoryOfAFreedBufferHasNoSums(t *testing.T) {
	sent := random(1 << 20)
	for range 20 {
		receive(t, sent)
		runtime.GC()
		if Sums(make([]byte, headRoom+len(sent))) != nil {
			t.Fatal("new memory has the sums of a freed buffer")
		}
	}
}

func TestCutPayloadIsAnError(t *testing.T) {
	if _, err := Read(bytes.NewReader(random(1<<20-1)), 1<<20); err == nil {
		t.Error("no error")
	}
}

package gpt

import "testing"

func FuzzBlockSize(f *testing.F) {
	f.Add([]byte(signature))
	f.Add(append(make([]byte, small), signature...))
	f.Add(append(make([]byte, large), signature...))
	f.Add(append(make([]byte, large), signature[:7]...))
	f.Fuzz(func(t *testing.T, head []byte) {
		padded, want := make([]byte, HeadSize), int64(0)
		copy(padded, head)
		for _, size := range []int64{large, small} {
			if string(padded[size:size+8]) == signature {
				want = size
			}
		}
		if got := BlockSize(head); got != want {
			t.Errorf("got %d, want %d", got, want)
		}
	})
}

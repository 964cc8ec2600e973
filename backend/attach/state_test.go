package attach

import (
	"encoding/json"
	"slices"
	"testing"
)

func TestNoEventMakesAClientForgetThatItHasWritten(t *testing.T) {
	for _, s := range States {
		for _, e := range Events {
			if next := s.After(e); s.Final() && next != s || !s.Unwritten() && next.Unwritten() {
				t.Errorf("%s leads from %s to %s", e, s, next)
			}
		}
	}
}

// A gateway stores an entry again after it has read it, so nothing may get lost on that way.
func FuzzEntry(f *testing.F) {
	f.Add([]byte(`{"v":1,"since":3,"through":5,"opening":["a"]}`))
	f.Add([]byte(`{"v":1,"since":5,"through":3}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		read := decodeEntry(data)
		written, err := json.Marshal(read)
		if err != nil || len(written) > maxEntryBytes { // escapes may have made it longer
			t.Skip()
		}
		again := decodeEntry(written)
		if again.Since != read.Since || again.Through != read.Through || !slices.Equal(again.Opening, read.Opening) {
			t.Errorf("%+v was stored, and read as %+v", read, again)
		}
	})
}

func FuzzIdentity(f *testing.F) {
	for _, text := range []string{"", "a/b/7", "7", "a/0", "a/"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if i := ParseIdentity(text); (i == Identity{}) != (text == "") || text != "" && ParseIdentity(i.String()) != i {
			t.Errorf("%q is %+v", text, i)
		}
	})
}

package attach

import (
	"os"
	"strings"
	"testing"
)

func TestDesignPageShowsTheTransitions(t *testing.T) {
	table := "| |"
	for _, e := range Events {
		table += " " + string(e) + " |"
	}
	table += "\n|" + strings.Repeat("---|", len(Events)+1)
	for _, s := range States {
		table += "\n| " + string(s) + " |"
		for _, e := range Events {
			if next := s.After(e); next != s {
				table += " " + string(next)
			}
			table += " |"
		}
	}
	if page, err := os.ReadFile("../../docs/design/attachments.md"); !strings.Contains(string(page), table+"\n\n") {
		t.Errorf("the page lacks this table (%v):\n%s", err, table)
	}
}

func TestNoEventMakesAClientForgetThatItHasWritten(t *testing.T) {
	for _, s := range States {
		for _, e := range Events {
			if next := s.After(e); s.Final() && next != s || !s.Unwritten() && next.Unwritten() {
				t.Errorf("%s leads from %s to %s", e, s, next)
			}
		}
	}
}

func FuzzEntry(f *testing.F) {
	f.Add([]byte(`{"v":1,"since":3,"through":5,"opening":["a"]}`))
	f.Add([]byte(`{"v":1,"since":5,"through":3}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if e := decodeEntry(data); e.Since > e.Through || e.Version != entryVersion && (e.Through != 0 || e.Opening != nil) {
			t.Errorf("got %+v", e)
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

package plain

import (
	"fmt"
	"strings"
	"testing"
)

func TestMessageHidesCredentialsOnly(t *testing.T) {
	for text, want := range map[string]string{
		`Get "https://bob:p@ss/w@host/a": EOF`: `Get "https://bob:xxxxx@host/a": EOF`,
		"http://bob:1234@host/":                "http://bob:xxxxx@host/",
		"https://host/a?Signature=abc: 403":    "https://host/a?...: 403",
		"nbd://host:10809/pg@monday":           "nbd://host:10809/pg@monday",
		"nbd://[::1]:10809/pg@monday":          "nbd://[::1]:10809/pg@monday",
		"a\x1b[31m\u202e":                      `a\x1b[31m\xe2\x80\xae`,
		strings.Repeat("a", 5000):              strings.Repeat("a", 100) + "…" + strings.Repeat("a", 100),
	} {
		if got := Message(text); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestPasswordIsHiddenInAPartOfItsURL(t *testing.T) {
	if got := HidePasswords(`name "http:/u:a b"`, []string{"nbd://h:1/v@s", "http://u:a b@host/"}); got != `name "http:/u:xxxxx"` {
		t.Error(got)
	}
}

func FuzzValuesAreStable(f *testing.F) {
	for _, seed := range []string{"1w 2d", "1.5k", "tcp://[::1]:1", "unix:///a", "999999999999w"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		d, _ := ParseDuration(text)
		n, _, _ := ParseCount(text)
		sameD, _ := ParseDuration(d.String())
		sameN, _, _ := ParseCount(fmt.Sprint(n))
		if d != sameD || n != sameN || (d < 0 || n < 0) && !strings.Contains(text, "-") || Socket(Socket(text)) != Socket(text) && !strings.Contains(text, "///") {
			t.Errorf("%q: %v, %d, %q", text, d, n, Socket(text))
		}
	})
}

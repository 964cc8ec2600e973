package lazyimport

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
)

// storedOrigin is a record of format 1 for the disk of newServer.
const storedOrigin = `{"import_format":1,"uri":"nbd://127.0.0.1:10809/disk","host":"a","fingerprint":{"size":6292992,` +
	`"head":"2e415cee05a7e215fcda77db0e0ecfd962ad53f2159c0c2f3bfeb32007244d4c",` +
	`"samples":"f94c967a499c5115a178c7fa77620319307867210015b1b41258f9d5734ea2df"},"size":6292992,"copied":4096}`

func TestStoredOriginRecognizesItsDisk(t *testing.T) {
	o, err := decodeOrigin([]byte(storedOrigin))
	if again, _ := json.Marshal(o); err != nil || string(again) != storedOrigin {
		t.Fatalf("got %s, %v", again, err)
	}
	c, _ := dialer(newServer(t).dial).connect(t.Context(), o.URI)
	defer c.close()
	if now, err := takeFingerprint(t.Context(), c); now != o.Fingerprint {
		t.Errorf("the fingerprint is %+v, %v", now, err)
	}
	if _, err := decodeOrigin([]byte(`{"import_format":2,"size":"other"}`)); !errors.Is(err, errNewerOrigin) {
		t.Errorf("a newer format gives %v", err)
	}
}

func TestSecretsInAURIAreRefusedAndNotRepeated(t *testing.T) {
	for _, uri := range []string{"nbd://me:secret@h/e", "nbds://h/e?tls-psk=secret", "nbd://h/e?tls-certificates=secret", "nbd://me:secret@h:x"} {
		if _, err := ParseURI(uri); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s gives %v", uri, err)
		}
	}
}

func FuzzDecodeOrigin(f *testing.F) {
	f.Add([]byte(storedOrigin))
	f.Fuzz(func(t *testing.T, data []byte) {
		if o, err := decodeOrigin(data); err == nil && (o.Copied < 0 || o.Copied > o.Size || o.Size > o.Fingerprint.Size) {
			t.Errorf("accepted %+v", o)
		}
	})
}

func FuzzParseURI(f *testing.F) {
	for _, uri := range []string{"nbd://h", "nbds://[::1]:1/a/b?tls-certificates=dir", "nbd+unix:///a%20b%3F@c?socket=/x%26y"} {
		f.Add(uri)
	}
	f.Fuzz(func(t *testing.T, uri string) {
		if target, err := ParseURI(uri); err == nil {
			if again, err := ParseURI(URI(target)); err == nil && again != target {
				t.Errorf("%+v has become %+v", target, again)
			}
		}
	})
}

package storekey

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit"
)

var must = testkit.Must

func newRing(t testing.TB) *Ring { return Load(filepath.Join(t.TempDir(), "tls", FileName)) }

func sealed(t testing.TB, r *Ring, key, data string) backend.Record {
	t.Helper()
	got, err := r.Seal(backend.Record{Key: key, Data: []byte(data)})
	must(t, err)
	return backend.Record{Key: key, Data: got}
}

func TestOnlySecretsAreSealedAndOnlyTheirKeyOpensThem(t *testing.T) {
	const data = `{"name": "key", "key": 7, "args":{"to":{"url":"plain","access_key":"hidden1", "secret_key" : "hidden\u00e4"}},"users":[{"secret":"hidden3"},"secret","plain"]}`
	ring, other := newRing(t), newRing(t)
	must(t, other.Ensure())
	for _, key := range []string{"task/1", "iscsi/target/a", "backup/source/1", "mirror/A", "cbs/0123/iscsi/discovery"} {
		r := sealed(t, ring, key, data)
		if readable, n := Count(r); readable != 0 || n != 3 || bytes.Contains(r.Data, []byte("hidden")) || bytes.Count(r.Data, []byte("plain")) != 2 || !json.Valid(r.Data) {
			t.Errorf("%s is stored as %s", key, r.Data)
		}
		if got := Load(ring.Path()).Unseal(r); string(got.Data) != data {
			t.Errorf("%s is read as %s", key, got.Data)
		}
		if got := other.Unseal(r); !bytes.Equal(got.Data, r.Data) {
			t.Errorf("another key reads %s", got.Data)
		}
		if got := ring.Unseal(backend.Record{Key: key + "2", Data: r.Data}); !bytes.Equal(got.Data, r.Data) {
			t.Errorf("another record reads %s", got.Data)
		}
		if got := ring.Unseal(sealed(t, other, key, string(r.Data))); string(got.Data) != data {
			t.Errorf("after a change without the key, %s is read as %s", key, got.Data)
		}
	}
	if r := sealed(t, ring, "health/mutes", data); string(r.Data) != data {
		t.Errorf("a record without secrets is stored as %s", r.Data)
	}
}

func TestBytesKeepASealedSecretThroughJSON(t *testing.T) {
	type user struct {
		Secret Bytes `json:"secret"`
	}
	ring := newRing(t)
	plain, err := json.Marshal(user{Bytes("\xff\x00")})
	must(t, err)
	r := sealed(t, ring, "iscsi/discovery", string(plain))
	var u user
	must(t, json.Unmarshal(r.Data, &u))
	again, err := json.Marshal(u)
	if string(plain) != `{"secret":"/wA="}` || !IsSealed(u.Secret) || err != nil || !bytes.Equal(again, r.Data) {
		t.Errorf("%s is sealed as %s, and written back as %s (%v)", plain, r.Data, again, err)
	}
}

func TestTheFileIsPrivateAndLosesNoKey(t *testing.T) {
	ring, other := newRing(t), newRing(t)
	must(t, ring.Refresh())
	if _, err := os.Stat(ring.Path()); err == nil {
		t.Error("a key was made before one was needed")
	}
	r := sealed(t, ring, "task/1", `{"key":"a"}`)
	must(t, other.Ensure())
	asSavedOnWindows := "\ufeff" + strings.ReplaceAll(string(other.Export()), "\n", "\r\n")
	must(t, os.WriteFile(ring.Path(), []byte(asSavedOnWindows), 0o644))
	must(t, ring.Refresh())
	again := Load(ring.Path())
	info, err := os.Stat(ring.Path())
	if _, n := Count(again.Unseal(r)); n != 0 || again.Len() != 2 || err != nil || info.Mode() != 0o600 {
		t.Errorf("%d keys, %d secrets stay sealed, %v, %v", again.Len(), n, info, err)
	}
}

func TestAWrongFileIsLeftAloneAndNoSecretIsStored(t *testing.T) {
	for _, text := range []string{"a note", "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n"} {
		path := filepath.Join(t.TempDir(), "key")
		must(t, os.WriteFile(path, []byte(text), 0o600))
		_, err := Load(path).Seal(backend.Record{Key: "task/1", Data: []byte(`{"key":"a"}`)})
		if now, _ := os.ReadFile(path); !errors.Is(err, backend.ErrInvalid) || !strings.Contains(err.Error(), path) || string(now) != text {
			t.Errorf("%q: %v, and the file has %q", text, err, now)
		}
	}
}

func TestAKeyThatIsAppendedToADamagedFileCounts(t *testing.T) {
	ring := newRing(t)
	must(t, ring.Ensure())
	key := ring.Export()
	for cut := len("-----BEGIN CURVE STORE KEY"); cut < len(key); cut++ {
		must(t, os.WriteFile(ring.Path(), slices.Concat(key[:cut], key), 0o600))
		must(t, os.Chmod(ring.Path(), 0o644))
		got := Load(ring.Path()).Export()
		if info, err := os.Stat(ring.Path()); !bytes.Equal(got, key) || err != nil || info.Mode() != 0o600 {
			t.Fatalf("cut at %d: %q, %v, %v", cut, got, info, err)
		}
	}
}

func TestTheKeyThatAUserHasAppendedSeals(t *testing.T) {
	ring, saved := newRing(t), newRing(t)
	must(t, errors.Join(ring.Ensure(), saved.Ensure()))
	must(t, os.WriteFile(ring.Path(), slices.Concat(ring.Export(), saved.Export()), 0o600))
	must(t, ring.Refresh())
	if _, n := Count(saved.Unseal(sealed(t, ring, "task/1", `{"key":"a"}`))); n != 0 {
		t.Error("the user's copy does not open a new secret")
	}
}

func TestAKeyOfAnotherMDSSealsWhileTheFileIsUnusable(t *testing.T) {
	other, ring := newRing(t), Load("/proc/no/such/file")
	must(t, other.Ensure())
	if err := ring.Merge(other.Export()); err == nil {
		t.Error("the key counts as stored")
	}
	if _, n := Count(other.Unseal(sealed(t, ring, "task/1", `{"key":"a"}`))); n != 0 {
		t.Error("the other MDS cannot open the secret")
	}
}

func FuzzSeal(f *testing.F) {
	f.Add([]byte(`{"a":[{"secret":"x"},{"key":"\ud800"}],"key":""} {"key":"`))
	ring := newRing(f)
	f.Fuzz(func(t *testing.T, data []byte) {
		r := backend.Record{Key: "task/1", Data: data}
		stored, err := ring.Seal(r)
		if err != nil {
			return
		}
		r.Data = stored
		if readable, _ := Count(r); readable > 0 || !bytes.Equal(ring.Unseal(r).Data, data) {
			t.Errorf("stored as %q", stored)
		}
	})
}

func FuzzDecode(f *testing.F) {
	f.Add(encode([]key{{1}, {2}}))
	f.Fuzz(func(t *testing.T, text []byte) {
		keys, _ := decode(text)
		if again, err := decode(encode(keys)); err != nil || len(again) != len(keys) {
			t.Errorf("%d keys become %d: %v", len(keys), len(again), err)
		}
	})
}

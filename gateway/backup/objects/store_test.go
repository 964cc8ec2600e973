package objects

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/s3test"
)

func locationOf(s *s3test.Server) Location {
	return Location{URL: "s3://bucket/some/prefix", Endpoint: s.URL, AccessKey: s3test.AccessKey, SecretKey: s3test.SecretKey}
}

func connect(t *testing.T, l Location, stall time.Duration) Store {
	store, err := openS3(l, timeouts{stall: stall})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(store.Close)
	return store
}

func TestStoresKeepTheContract(t *testing.T) {
	ctx := t.Context()
	for _, s := range []Store{directory(t.TempDir() + "/new"), connect(t, locationOf(s3test.Start(t)), time.Hour)} {
		if sizes, err := s.List(ctx, "a"); err != nil || len(sizes) > 0 {
			t.Errorf("%T, empty: %v, %v", s, sizes, err)
		}
		data := []byte("0123456789")
		if err := errors.Join(s.Put(ctx, "a/b/c", data), s.Put(ctx, "a/d", data), s.Put(ctx, "ab/e", data), s.Delete(ctx, "a/d"), s.Delete(ctx, "a/d")); err != nil {
			t.Fatal(err)
		}
		if sizes, err := s.List(ctx, "a"); err != nil || !maps.Equal(sizes, map[string]int64{"b/c": 10}) {
			t.Errorf("%T lists %v, %v", s, sizes, err)
		}
		for off, want := range map[int64]string{0: "0123", 8: "89", 20: ""} {
			if got, err := s.Get(ctx, "a/b/c", off, 4); err != nil || string(got) != want {
				t.Errorf("%T at %d: %q, %v", s, off, got, err)
			}
		}
		if _, err := s.Get(ctx, "a/d", 0, 1); !errors.Is(err, backend.ErrNotFound) {
			t.Errorf("%T, deleted: %v", s, err)
		}
	}
}

func TestPutIsRepeatedUntilTheServerHasIt(t *testing.T) {
	for name, fault := range map[string]s3test.Fault{
		"503": func(w http.ResponseWriter, _ *http.Request) bool {
			s3test.Refuse(w, 503, "SlowDown", "you sent "+s3test.SecretKey)
			return true
		},
		"hangs up":       func(http.ResponseWriter, *http.Request) bool { panic(http.ErrAbortHandler) },
		"stores nothing": func(http.ResponseWriter, *http.Request) bool { return true },
		"stores other data": func(_ http.ResponseWriter, r *http.Request) bool {
			r.Header.Del("Content-Md5")
			r.Body = io.NopCloser(strings.NewReader("dada"))
			return false
		},
	} {
		server := s3test.Start(t)
		server.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
			return r.Method == http.MethodPut && server.Puts.Load() <= attempts+2 && fault(w, r)
		})
		s := connect(t, locationOf(server), time.Hour)
		if err := s.Put(t.Context(), "a", []byte("data")); !errors.Is(err, backend.ErrUnreachable) || strings.Contains(err.Error(), s3test.SecretKey) {
			t.Errorf("%s, always: %v", name, err)
		}
		err := s.Put(t.Context(), "a", []byte("data"))
		if got, _ := s.Get(t.Context(), "a", 0, 10); err != nil || string(got) != "data" {
			t.Errorf("%s, twice: %q, %v", name, got, err)
		}
	}
}

// An answer that stops half way is no short object, which would count as damage.
func TestServerThatHangsIsUnreachable(t *testing.T) {
	server := s3test.Start(t)
	server.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method == http.MethodGet {
			w.Header().Set("Content-Length", "10")
			w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
			w.(http.Flusher).Flush()
		}
		<-r.Context().Done()
		return true
	})
	l := locationOf(server)
	l.Region = "known"
	s := connect(t, l, 20*time.Millisecond)
	_, got := s.Get(t.Context(), "a", 0, 10)
	_, listed := s.List(t.Context(), "a")
	for _, err := range []error{got, listed, s.Put(t.Context(), "a", []byte("data")), s.Delete(t.Context(), "a")} {
		if !errors.Is(err, backend.ErrUnreachable) {
			t.Error(err)
		}
	}
}

func TestPagesOfAProxyAreNotTakenForAbsence(t *testing.T) {
	server := s3test.Start(t)
	l := locationOf(server)
	l.Region = "known"
	s := connect(t, l, time.Hour)
	for _, status := range []int{http.StatusOK, http.StatusNotFound} {
		server.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
			w.WriteHeader(status)
			fmt.Fprint(w, "<html><body>maintenance</body></html>")
			return true
		})
		if sizes, err := s.List(t.Context(), "a"); !errors.Is(err, backend.ErrUnreachable) {
			t.Errorf("status %d: lists %v, %v", status, sizes, err)
		}
		if _, err := s.Get(t.Context(), "a", 0, 10); !errors.Is(err, backend.ErrUnreachable) {
			t.Errorf("status %d: gets %v", status, err)
		}
	}
}

func TestLinkToNowhereIsNoEmptyDirectory(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink(dir+"/away", dir+"/a"); err != nil {
		t.Fatal(err)
	}
	if sizes, err := directory(dir).List(t.Context(), "a"); !errors.Is(err, backend.ErrUnreachable) {
		t.Errorf("lists %v, %v", sizes, err)
	}
}

func TestMistakesAreNamedAndNotRepeated(t *testing.T) {
	server := s3test.Start(t)
	for want, spoil := range map[string]func(*Location){
		"refuses the credentials": func(l *Location) { l.AccessKey = "other" },
		"no credentials":          func(l *Location) { l.SecretKey = "" },
		"bucket does not exist":   func(l *Location) { l.URL = "s3://other" },
		"without credentials":     func(l *Location) { l.URL = "s3://me:" + s3test.SecretKey + "@bucket" },
		"write the endpoint":      func(l *Location) { l.Endpoint = "host:9000" },
		"clocks":                  func(*Location) { server.Skew.Store(int64(20 * time.Minute)) },
	} {
		server.Skew.Store(0)
		l := locationOf(server)
		spoil(&l)
		s, err := Open(l)
		if err == nil {
			_, err = s.Get(t.Context(), "a", 0, 1)
			s.Close()
		}
		if text := fmt.Sprint(err); !strings.Contains(text, want) || strings.Contains(text, s3test.SecretKey) || errors.Is(err, backend.ErrUnreachable) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}

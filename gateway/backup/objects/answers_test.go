package objects

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/testkit/s3test"
)

func succeed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestEachRefusalHasItsCause(t *testing.T) {
	server := s3test.Start(t)
	s := connect(t, locationOf(server), time.Hour)
	for _, c := range []struct {
		status int
		code   string
		want   error
	}{
		{400, "XMinioAdminBucketQuotaExceeded", errFull}, {403, "InvalidObjectState", ErrArchived}, {403, "AccessDenied", errPolicy},
		{301, "PermanentRedirect", errRegion}, {413, "", errBodySize}, {400, "ExpiredToken", errToken}, {400, "Throttling", errTemporary},
	} {
		server.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
			s3test.Refuse(w, c.status, c.code, "a\nb")
			return true
		})
		if err := s.Put(t.Context(), "a", []byte("x")); !errors.Is(err, c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%v: %v", c, err)
		}
	}
}

func TestOddAnswersAreNoDamage(t *testing.T) {
	server := s3test.Start(t)
	s := connect(t, locationOf(server), time.Hour)
	succeed(t, s.Put(t.Context(), "a", []byte("0123456789")))
	for _, c := range []struct {
		status     int
		span, body string
		works      bool
	}{
		{200, "", "0123456789", true}, {200, "", "2345", true}, {206, "bytes 1-6/10", "123456", true},
		{200, "", "down for maintenance", false}, {206, "bytes 2-5/20", "wn f", false}, {206, "bytes 2-3/10", "23", false},
		{416, "", "", false}, {404, "", "<Error><Code>NoSuchKey</Code></Error>", false},
	} {
		server.SetFault(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Header.Get("Range") == "" {
				return false
			}
			w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
			w.Header().Set("Content-Range", c.span)
			w.WriteHeader(c.status)
			fmt.Fprint(w, c.body)
			return true
		})
		if got, err := s.Get(t.Context(), "a", 2, 4); c.works && string(got) != "2345" || !c.works && !errors.Is(err, backend.ErrUnreachable) {
			t.Errorf("%v: %q, %v", c, got, err)
		}
	}
}

func TestListingsHaveLimits(t *testing.T) {
	server := s3test.Start(t)
	l := locationOf(server)
	l.Region = "known"
	for want, body := range map[string]string{
		"nesting": strings.Repeat("<a>", 100), "entries": strings.Repeat("<Contents/>", maxPageEntries+1), "bytes": strings.Repeat(" ", maxDocumentSize),
		"repeats": "<IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>",
	} {
		server.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
			fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", body)
			return true
		})
		if _, err := connect(t, l, time.Hour).List(t.Context(), "a"); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

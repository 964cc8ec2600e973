package objects

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/s3test"
)

func TestOddListingsOfVersionsAreRefused(t *testing.T) {
	server := s3test.Start(t)
	l := locationOf(server)
	l.URL, l.Region = l.URL+AsOfMark+"2027-01-01T00:00:00Z", "known"
	for want, body := range map[string]string{
		"not from S3": "<Welcome/>",
		"repeats":     "<ListVersionsResult><IsTruncated>true</IsTruncated></ListVersionsResult>",
		"nesting":     "<ListVersionsResult>" + strings.Repeat("<a>", 100),
	} {
		server.SetFault(func(w http.ResponseWriter, _ *http.Request) bool {
			fmt.Fprint(w, body)
			return true
		})
		if _, err := connect(t, l, time.Hour).Get(t.Context(), "a", 0, 1); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v", want, err)
		}
	}
}

func FuzzAsOfIsFollowedOrRefused(f *testing.F) {
	for _, when := range []string{"", "2027-01-01T00:00:00.5Z", "0001-01-01T00:00:00Z", "2027-01-01T00:00:00+01:00", "yesterday"} {
		f.Add(when)
	}
	f.Fuzz(func(t *testing.T, when string) {
		s, err := Open(Location{URL: "s3://bucket/p" + AsOfMark + when, Endpoint: "http://127.0.0.1:1", AccessKey: "a", SecretKey: "s"})
		if err == nil && (bucketOf(s).asOf.IsZero() || bucketOf(s).prefix != "p") {
			t.Errorf("%q opens the present, or another prefix", when)
		}
	})
}

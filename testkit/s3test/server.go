// Package s3test runs an S3 server for a test: gofakes3, with its objects in files. It checks the access key
// and the clock, but no signatures.
package s3test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3afero"
	"github.com/spf13/afero"
)

// What a client needs.
const (
	Bucket    = "bucket"
	AccessKey = "test-access-key"
	SecretKey = "test-secret-that-nobody-may-see"
)

// Fault sees a request first, and says whether it has dealt with it.
type Fault func(w http.ResponseWriter, r *http.Request) (handled bool)

// Server has one bucket.
type Server struct {
	// URL is its endpoint. Dir has a file for each object.
	URL, Dir string
	// Puts, Received and Sent count objects and their bytes.
	Puts, Received, Sent atomic.Int64
	// Skew is how many nanoseconds its clock is ahead.
	Skew  atomic.Int64
	fault atomic.Pointer[Fault]
	s3    http.Handler
}

// Start runs a server until the test ends.
func Start(t testing.TB) *Server {
	s := &Server{Dir: t.TempDir()}
	files, err := s3afero.SingleBucket(Bucket, afero.NewBasePathFs(afero.NewOsFs(), s.Dir), nil)
	if err != nil {
		t.Fatal(err)
	}
	fake := gofakes3.New(files, gofakes3.WithTimeSource(clock{&s.Skew})).Server()
	s.s3 = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("object-lock") { // gofakes3 would list the bucket
			Refuse(w, http.StatusNotFound, "ObjectLockConfigurationNotFoundError", "no object lock")
		} else {
			fake.ServeHTTP(w, r)
		}
	})
	s.SetFault(nil)
	server := httptest.NewServer(http.HandlerFunc(s.serve))
	t.Cleanup(func() { server.CloseClientConnections(); server.Close() })
	s.URL = server.URL
	return s
}

// SetFault replaces the fault; nil is none.
func (s *Server) SetFault(f Fault) { s.fault.Store(&f) }

// Env is the environment of a command that uses the server. It hides the AWS settings of whoever runs the test.
func (s *Server) Env() []string {
	return []string{
		"AWS_ENDPOINT_URL_S3=" + s.URL, "AWS_ACCESS_KEY_ID=" + AccessKey, "AWS_SECRET_ACCESS_KEY=" + SecretKey,
		"AWS_CONFIG_FILE=/dev/null", "AWS_SHARED_CREDENTIALS_FILE=/dev/null", "AWS_PROFILE=", "AWS_SESSION_TOKEN=",
	}
}

// Refuse answers with an error of S3.
func Refuse(w http.ResponseWriter, status int, code, message string) {
	w.WriteHeader(status)
	fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
}

func (s *Server) serve(w http.ResponseWriter, r *http.Request) {
	body := make([]byte, max(r.ContentLength, 0))
	if _, err := io.ReadFull(r.Body, body); err != nil {
		return // S3 keeps nothing of a put that breaks off
	}
	r.Body = io.NopCloser(bytes.NewReader(body))
	if r.Method == http.MethodPut {
		s.Puts.Add(1)
		s.Received.Add(r.ContentLength)
	}
	if !strings.Contains(r.Header.Get("Authorization"), "="+AccessKey+"/") {
		Refuse(w, http.StatusForbidden, "InvalidAccessKeyId", "unknown access key")
	} else if fault := *s.fault.Load(); fault == nil || !fault(w, r) {
		s.s3.ServeHTTP(counter{w, &s.Sent}, r)
	}
}

type counter struct {
	http.ResponseWriter
	bytes *atomic.Int64
}

func (c counter) Write(p []byte) (int, error) {
	c.bytes.Add(int64(len(p)))
	return c.ResponseWriter.Write(p)
}

type clock struct{ skew *atomic.Int64 }

func (c clock) Now() time.Time                  { return time.Now().Add(time.Duration(c.skew.Load())).UTC() }
func (c clock) Since(t time.Time) time.Duration { return c.Now().Sub(t) }

package control_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/daemon"
	"github.com/opencurve/curve-nbd/gateway/control"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/operate/store"
	"github.com/opencurve/curve-nbd/pki"
	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/poll"
)

// site is a whole gateway with an API, and the tenants acme and rival.
type site struct {
	*testing.T
	address string
	admin   caller
}

type object = map[string]any

var soon = poll.Wait{Every: time.Millisecond, Limit: time.Minute}

func startSite(t *testing.T) site {
	t.Chdir(t.TempDir()) // the path of a socket must be short
	ctx, stop := context.WithCancel(context.Background())
	ready, ended := make(chan []daemon.Listener, 1), make(chan error, 1)
	go func() {
		ended <- daemon.RunGateway(ctx, daemon.GatewayConfig{
			Config:  daemon.Config{Log: slog.New(slog.DiscardHandler), TLS: pki.Config{Dir: "tls"}, Ready: func(l []daemon.Listener) { ready <- l }},
			Control: "unix:control.sock", Store: store.Config{DataDir: "data", RecycleKeep: time.Hour}, APIListen: "127.0.0.1:0",
		})
		close(ready)
	}()
	t.Cleanup(func() {
		stop()
		testkit.Must(t, <-ended)
	})
	s := site{T: t}
	for _, l := range <-ready {
		if l.Kind == "api" {
			s.address = l.Address
		}
	}
	s.admin = s.caller(pki.Admin, "root")
	s.addTarget("nas")
	for _, name := range []string{"acme", "rival"} {
		s.admin.must("SetTenant", object{"name": name, "backup_to": "nas"})
	}
	return s
}

func (s site) addTarget(name string) {
	gw, err := control.Dial(s.Context(), "unix:control.sock")
	testkit.Must(s.T, err)
	defer gw.Close()
	dir, _ := filepath.Abs(name)
	_, err = gw.Backups().AddBackupTarget(s.Context(), &controlpb.BackupPlace{Name: name, Url: dir})
	testkit.Must(s.T, err)
}

// caller has one certificate, and keeps its connection open.
type caller struct {
	*testing.T
	address string
	client  *http.Client
}

func (s site) caller(role pki.Role, name string) caller {
	_, err := pki.IssueMember("tls", role, name, nil, name)
	testkit.Must(s.T, err)
	config, err := pki.ForCalls(name)
	testkit.Must(s.T, err)
	return s.callerWith(config)
}

func (s site) callerWith(config *tls.Config) caller {
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: config}}
	s.Cleanup(client.CloseIdleConnections)
	return caller{s.T, s.address, client}
}

// send returns the status and the body of the answer.
func (c caller) send(method, path, contentType string, body []byte) (int, string) {
	c.Helper()
	r, err := http.NewRequestWithContext(c.Context(), method, c.address+path, bytes.NewReader(body))
	testkit.Must(c.T, err)
	r.Header.Set("Content-Type", contentType)
	answer, err := c.client.Do(r)
	testkit.Must(c.T, err)
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	testkit.Must(c.T, err)
	return answer.StatusCode, string(text)
}

func (c caller) call(name string, req object) (int, string) {
	c.Helper()
	body, _ := json.Marshal(req)
	return c.send(http.MethodPost, "/api/v1/call/"+name, "application/json", body)
}

func (c caller) view(nameAndQuery string) (int, string) {
	c.Helper()
	return c.send(http.MethodGet, "/api/v1/"+nameAndQuery, "", nil)
}

// must makes a call that succeeds. If it starts a task, must waits until that is done.
func (c caller) must(name string, req object) (reply object) {
	c.Helper()
	soon.Until(c.T, "the end of "+name, func() bool {
		status, text := c.call(name, req)
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.UseNumber()
		reply = nil
		if status != http.StatusOK || decoder.Decode(&reply) != nil || reply["state"] == "failed" {
			c.Fatalf("%s %v: %d %s", name, req, status, text)
		}
		name, req = "WaitTask", object{"id": reply["id"]}
		return reply["kind"] == nil || reply["state"] == "done"
	})
	return reply
}

// refused makes a call that fails with a status, and with some text in its answer.
func (c caller) refused(status int, says, name string, req object) {
	c.Helper()
	if got, text := c.call(name, req); got != status || !strings.Contains(text, says) {
		c.Errorf("%s %v: %d %s, want %d and %q", name, req, got, text, status, says)
	}
}

// fails starts a task that fails, with an error that matches a pattern.
func (c caller) fails(pattern, name string, req object) {
	c.Helper()
	var t struct{ ID, State, Error string }
	soon.Until(c.T, "the end of "+name, func() bool {
		status, text := c.call(name, req)
		if status != http.StatusOK || json.Unmarshal([]byte(text), &t) != nil {
			c.Fatalf("%s %v: %d %s", name, req, status, text)
		}
		name, req = "WaitTask", object{"id": t.ID}
		return t.State == "failed" || t.State == "done"
	})
	if !regexp.MustCompile("(?s)" + pattern).MatchString(t.Error) {
		c.Errorf("the task is %s with %q, want %q", t.State, t.Error, pattern)
	}
}

func (c caller) awaitOverview(state, says string) {
	c.Helper()
	poll.Wait{Every: 100 * time.Millisecond, Limit: time.Minute}.Until(c.T, "an overview that is "+state, func() bool {
		_, said := c.view("overview")
		return strings.Contains(said, `"state":"`+state+`"`) && strings.Contains(said, says)
	})
}

func (c caller) create(name string, mib int) object {
	c.Helper()
	return c.must("CreateVolume", object{"name": name, "size_bytes": mib << 20})
}

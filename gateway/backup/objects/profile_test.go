package objects

import (
	"context"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/backup/awsconfig"
	"github.com/opencurve/curve-nbd/testkit/s3test"
	"github.com/opencurve/curve-nbd/testkit/saved"
)

// setConfig leaves the process no AWS settings but this ~/.aws/config.
func setConfig(t *testing.T, text string) {
	for _, v := range os.Environ() {
		if name, _, _ := strings.Cut(v, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	home := t.TempDir()
	t.Setenv("HOME", home)
	succeed(t, os.Mkdir(home+"/.aws", 0o700))
	succeed(t, os.WriteFile(home+"/.aws/config", []byte(text), 0o600))
}

func TestProfileInEveryForm(t *testing.T) {
	want := Location{Endpoint: "http://127.0.0.1:9", Region: "r", Addressing: "path", AccessKey: "id", SecretKey: "s#="}
	for form, text := range saved.Forms("[profile p]\nservices = own\ns3 =\n  addressing_style = path\nregion = r # near\n" +
		"aws_access_key_id = id\naws_secret_access_key = \"s#=\"\n[services own]\ns3 =\n  endpoint_url = http://127.0.0.1:9\n") {
		setConfig(t, text)
		var l Location
		if err := l.Complete(t.Context(), Lookup{Profile: "p"}); err != nil || l != want {
			t.Errorf("%s: %#v, %v", form, l, err)
		}
	}
}

func TestCredentialsAreRenewed(t *testing.T) {
	const keys = `{"Code": "Success", "AccessKeyId": "` + s3test.AccessKey + `", "SecretAccessKey": "s"}`
	setConfig(t, "[profile p]\ncredential_process = echo '"+keys+"'\n")
	metadata := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasSuffix(r.URL.Path, "/role") {
			fmt.Fprint(w, keys)
		} else {
			fmt.Fprint(w, "role")
		}
	}))
	defer metadata.Close()
	t.Setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.URL)
	for _, l := range []Location{{Profile: "p", AccessKey: "refused", SecretKey: "s"}, {Profile: "p", AccessKey: "old", Expires: 1}, {InstanceRole: true}} {
		l.URL, l.Endpoint = "s3://bucket", s3test.Start(t).URL
		succeed(t, connect(t, l, time.Hour).Put(t.Context(), "a", []byte("x")))
	}
}

func TestOwnAuthorityAndVirtualHost(t *testing.T) {
	setConfig(t, "")
	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "bucket.localhost" {
			s3test.Refuse(w, 403, "PathStyleDomainForbidden", "")
		} else {
			w.WriteHeader(http.StatusNoContent)
		}
	}))
	defer server.Close()
	file, l := t.TempDir()+"/ca.pem", Location{URL: "s3://bucket", Endpoint: "https://localhost", Region: "r", AccessKey: "a", SecretKey: "s"}
	succeed(t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}), 0o600))
	succeed(t, l.Complete(t.Context(), Lookup{CAFile: file}))
	b := connect(t, l, time.Hour).(*bucket)
	b.transport.Proxy, b.transport.TLSClientConfig.ServerName = nil, "127.0.0.1"
	b.transport.DialContext = func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("tcp", server.Listener.Addr().String())
	}
	succeed(t, b.Delete(t.Context(), "a"))
}

func TestRenewalThatFailsMayPass(t *testing.T) {
	setConfig(t, "[profile p]\ncredential_process = false\n")
	if _, err := newKeyring(Location{Profile: "p", AccessKey: "old", Expires: 1}, awsconfig.Network{}).fresh(t.Context(), nil); !errors.Is(err, backend.ErrUnreachable) {
		t.Error(err)
	}
}

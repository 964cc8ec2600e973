//go:build !quick

package e2e

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
	"testing"
)

// ownAuthority makes certificates as people do with openssl. The server's chain is in reverse order, saved on Windows,
// and from another root than the clients'. The revocation list has version 1.
const ownAuthority = `cd "$0"; key=rsa:2048; mkdir tls vm1 vm2 stranger; touch index
root() { openssl req -x509 -newkey $key -nodes -keyout $1.key -out $1.pem -subj /CN=$1 -addext keyUsage=keyCertSign,cRLSign; }
sign() { openssl req -newkey $key -nodes -keyout $1.key -subj "/CN=${1/vm1/My VM}" | openssl x509 -req -CA $2.pem -CAkey $2.key -extfile <(printf "$3") -out $1.pem; }
root servers; root clients
sign issuer servers 'basicConstraints=critical,CA:true\nkeyUsage=keyCertSign'
sign server issuer subjectAltName=IP:127.0.0.1
{ printf '\xef\xbb\xbf'; sed 's/$/\r/' servers.pem issuer.pem server.pem; } >tls/server-cert.pem
cp server.key tls/server-key.pem; cp clients.pem tls/ca-cert.pem
key=$1; sign vm1 servers extendedKeyUsage=clientAuth
cp vm1.pem stranger/client-cert.pem; cp vm1.key stranger/client-key.pem; cp servers.pem stranger/ca-cert.pem
for c in vm1 vm2; do
  sign $c clients extendedKeyUsage=clientAuth
  cp $c.pem $c/client-cert.pem; cp $c.key $c/client-key.pem; cat servers.pem clients.pem >$c/ca-cert.pem
done
printf '[ca]\ndefault_ca=c\n[c]\ndatabase=index\ndefault_md=default\ncertificate=clients.pem\nprivate_key=clients.key\n' >conf
openssl ca -config conf -revoke vm2.pem; openssl ca -config conf -gencrl -crldays 9 -out tls/ca-crl.pem`

func TestClientsOfAnOwnAuthorityConnect(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"rsa:2048", "ec -pkeyopt ec_paramgen_curve:P-384", "ed25519"} {
		t.Run(key[:2], func(t *testing.T) {
			dir := t.TempDir()
			runTool(t, "bash", "-ec", ownAuthority, dir, key)
			flags := []string{"--memory", "--tls-dir", dir + "/tls", "--nbd-listen", "tcp://127.0.0.1:0", "--nbd-tls", "require"}
			g := serve(t, nil, flags...)
			g.must("volume", "add", "v", "1Mi", "--json")
			g.must("volume", "allow", "v", "--client", "My VM")
			g.must("volume", "allow", "v", "--client", "vm2")
			host, port, _ := net.SplitHostPort(strings.TrimPrefix(g.address("nbd"), "tcp:"))
			uri := fmt.Sprintf("nbds://%s:%s/v?tls-certificates=%s/", host, port, dir)
			runTool(t, "nbdinfo", "--size", uri+"vm1")
			runTool(t, "qemu-img", "info", "--object", "tls-creds-x509,id=t,endpoint=client,dir="+dir+"/vm1", "--image-opts", "driver=nbd,export=v,tls-creds=t,host="+host+",port="+port)
			runTool(t, "nbd-client", "-l", host, port, "-certfile", dir+"/vm1.pem", "-keyfile", dir+"/vm1.key", "-cacertfile", dir+"/servers.pem")
			for client, why := range map[string]string{"vm2": "revoked", "stranger": "unknown authority"} {
				if o := finish(t, exec.Command("nbdinfo", "--size", uri+client)); o.code == 0 {
					t.Errorf("%s has connected: %s", client, why)
				}
			}
			g.stop()
			runTool(t, "openssl", "pkey", "-in", dir+"/server.key", "-aes256", "-passout", "pass:sesame", "-out", dir+"/tls/server-key.pem")
			wantExit(t, g.cli(append([]string{"serve"}, flags...)...), exitUsage, "encrypted")
		})
	}
}

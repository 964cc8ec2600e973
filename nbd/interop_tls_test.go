package nbd_test

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/opencurve/curve-nbd/testkit/need"
)

func serveTLS(t *testing.T) *target {
	return serve(t, setup{network: "tcp", tls: tlsRequired, size: 32 * mib})
}

func TestInteropTLSLibnbd(t *testing.T) {
	need.Tools(t, "nbdinfo", "nbdcopy")
	tg := serveTLS(t)
	uri := tg.uri(testVolume)
	if out := tool(t, "nbdinfo", uri); !strings.Contains(out, "with TLS") {
		t.Errorf("nbdinfo does not say that it uses TLS:\n%s", out)
	}
	if out := tool(t, "nbdinfo", "--list", tg.uri("")); !strings.Contains(out, testVolume) {
		t.Errorf("nbdinfo --list:\n%s", out)
	}
	source, back := sparseFile(t, tg), filepath.Join(t.TempDir(), "back.img")
	tool(t, "nbdcopy", "--flush", source, uri)
	tool(t, "nbdcopy", uri, back)
	if got, want := sha256Of(t, back), sha256Of(t, source); got != want {
		t.Errorf("sha256 %s came back, want %s", got, want)
	}
	without := "nbds://" + tg.Address + "/" + testVolume + "?tls-certificates=" + t.TempDir()
	if out, errs, err := tryTool(t, "nbdinfo", without); err == nil {
		t.Errorf("nbdinfo without a certificate gets: %s%s", out, errs)
	}
	if out, errs, err := tryTool(t, "nbdinfo", "nbd://"+tg.Address+"/"+testVolume); err == nil {
		t.Errorf("nbdinfo without TLS gets: %s%s", out, errs)
	}
}

// fio takes no certificates from its URI. So they are where libnbd looks for those of a user, which
// root is not.
func TestInteropTLSFio(t *testing.T) {
	need.Tools(t, "fio")
	tg := serveTLS(t)
	home, err := os.MkdirTemp("", "fio") // others cannot enter t.TempDir
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(home) })
	must(t, os.MkdirAll(filepath.Join(home, ".pki"), 0o755))
	must(t, os.CopyFS(filepath.Join(home, ".pki", "libnbd"), os.DirFS(tg.certificates)))
	cmd := exec.CommandContext(within(t), "fio", fioArgs("nbds://"+tg.Address+"/"+testVolume)...)
	cmd.Dir, cmd.Env = home, append(os.Environ(), "HOME="+home)
	if os.Getuid() == 0 {
		need.Root(t)
		const nobody = 65534
		must(t, filepath.WalkDir(home, func(path string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Chown(path, nobody, nobody))
		}))
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("fio: %v\n%s", err, out)
	}
}

func TestInteropTLSQemu(t *testing.T) {
	need.Tools(t, "qemu-img")
	tg := serveTLS(t)
	host, port, err := net.SplitHostPort(tg.Address)
	must(t, err)
	credentials := "tls-creds-x509,id=tls0,endpoint=client,dir=" + tg.certificates
	volume := "driver=raw,file.driver=nbd,file.server.type=inet,file.server.host=" + host + ",file.server.port=" + port +
		",file.export=" + testVolume + ",file.tls-creds=tls0"
	source := sparseFile(t, tg)
	tool(t, "qemu-img", "convert", "--object", credentials, "-n", "-W", "-m", "16", "--target-image-opts", "-f", "raw", source, volume)
	tool(t, "qemu-img", "compare", "--object", credentials, "--image-opts", "driver=raw,file.driver=file,file.filename="+source, volume)
	if out, errs, err := tryTool(t, "qemu-img", "info", "nbd://"+tg.Address+"/"+testVolume); err == nil || !strings.Contains(errs, "TLS") {
		t.Errorf("qemu-img without TLS gets: %s%s; want a word about TLS", out, errs)
	}
}

// nbd-client has no way to encrypt without a device, but for lists.
func TestInteropTLSNbdClient(t *testing.T) {
	need.Tools(t, "nbd-client")
	tg := serveTLS(t)
	host, port, err := net.SplitHostPort(tg.Address)
	must(t, err)
	in := func(name string) string { return filepath.Join(tg.certificates, name) }
	out := tool(t, "nbd-client", "-l", host, port, "-certfile", in("client-cert.pem"), "-keyfile", in("client-key.pem"), "-cacertfile", in("ca-cert.pem"), "-tlshostname", "localhost")
	if !strings.Contains(out, testVolume) {
		t.Errorf("nbd-client -l:\n%s", out)
	}
}

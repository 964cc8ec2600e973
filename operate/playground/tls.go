package playground

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/pki"
)

// TLS returns the --tls and --tls-dir of the servers. It returns backend.ErrNotFound if there is no cluster.
func (c *Cluster) TLS() (mode pki.Mode, dir string, err error) {
	f, err := c.read()
	if err != nil {
		return "", "", err
	}
	return f.mode(), f.tlsDir(), nil
}

// tlsDir is by default outside of the cluster's directory: a gateway that is only told --mds has to find it.
func (f *file) tlsDir() string { return cmp.Or(f.TLSDir, pki.DefaultDir()) }

// links are those of a command.
func (f *file) links() (*pki.Links, error) { return pki.CommandLinks(f.tlsDir(), f.mode()) }

// tlsSettings prepares the certificates for a server. It returns the settings as variables.
func (f *file) tlsSettings() (variables []string, err error) {
	if f.mode() != pki.ModeOff {
		_, err = pki.Found(f.tlsDir())
	}
	return []string{"CURVE_TLS=" + string(f.mode()), "CURVE_TLS_DIR=" + f.tlsDir()}, err
}

// setAccess takes from the options who may reach the servers. That can only change while none runs.
func (f *file) setAccess(o Options) (err error) {
	if o.TLSDir != "" {
		if o.TLSDir, err = filepath.Abs(o.TLSDir); err != nil {
			return err
		}
	}
	if !slices.ContainsFunc(f.Members, func(m member) bool { return m.Process.Alive() }) {
		f.TLS, f.TLSDir, f.Metrics = cmp.Or(o.TLS, f.TLS, pki.ModeRequire), cmp.Or(o.TLSDir, f.TLSDir), o.Metrics
		return f.TLS.Check()
	}
	if f.TLS == "" {
		f.TLSDir = cmp.Or(f.TLSDir, o.TLSDir)
	}
	if cmp.Or(o.TLS, f.mode()) != f.mode() || cmp.Or(o.TLSDir, f.tlsDir()) != f.tlsDir() || o.Metrics && !f.Metrics {
		return fmt.Errorf("%w: the cluster runs with --tls %s --tls-dir %s --metrics=%t: to change that, `curve-nbd cluster down` first",
			backend.ErrBusy, f.mode(), f.tlsDir(), f.Metrics)
	}
	return nil
}

package pki

import (
	"crypto/tls"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

func TestClientsAreRefusedThoughTheFilesDoNotSaySo(t *testing.T) {
	s := newSite(t)
	gateway, revoked, good := s.join(Gateway), newClient(t, s.first.dir, "vm1"), newClient(t, s.first.dir, "vm2")
	o := optionsOf(Gateway)
	o.Cluster = gateway.Links
	front := open(t, gateway.dir, o)
	must(t, Revoke(s.first.dir, "vm1", false))
	must(t, os.Mkdir(filepath.Join(gateway.dir, revokedFile), 0o700))
	if gateway.refresh(t.Context(), s.mds) == nil {
		t.Fatal("the list was stored")
	}
	if err, _ := greet(t, front.ForClients(), revoked); err == nil {
		t.Error("a revoked client gets in")
	}
	if front.CheckClient(revoked.Certificates[0].Leaf) == nil {
		t.Error("a revoked client may stay")
	}
	err, _ := greet(t, front.ForClients(), good)
	must(t, err)
}

func TestAGatewayThatStartsKnowsWhatWasRevoked(t *testing.T) {
	s := newSite(t)
	gateway, client, silent := s.join(Gateway), newClient(t, s.first.dir, "vm1"), listen(t)
	defer silent.Close()
	must(t, Revoke(s.first.dir, "vm1", false))
	gateway.CatchUp(t.Context(), []string{silent.Addr().String(), s.first.address})
	if err, _ := greet(t, gateway.source.ForClients(), client); err == nil {
		t.Error("a revoked client gets in")
	}
}

func TestRevocationsOutliveABackupFromBeforeRenew(t *testing.T) {
	s := newSite(t)
	gateway, backup := s.join(Gateway), t.TempDir()
	early, late := newClient(t, s.first.dir, "vm1"), newClient(t, s.first.dir, "vm2")
	must(t, os.CopyFS(backup, os.DirFS(s.first.dir)))
	must(t, Revoke(s.first.dir, "vm1", false))
	must(t, Renew(s.first.dir))
	s.eachLearns("a new authority")
	s.eachLearns("new certificates")
	s.all, s.mds = []*machine{gateway}, nil
	s.first = s.start(backup, MDS)
	s.eachLearns("restored")
	if s.first.source.CheckClient(early.Certificates[0].Leaf) == nil {
		t.Error("the MDS has not learnt what was revoked")
	}
	must(t, Revoke(backup, "vm2", false))
	must(t, Renew(backup))
	s.eachLearns("a third authority")
	s.eachLearns("its certificates")
	restarted := open(t, gateway.dir, optionsOf(Gateway))
	if restarted.CheckClient(late.Certificates[0].Leaf) == nil {
		t.Error("a later revocation is not stored")
	}
	if !AuthorityBirth(restarted.current.Load().own.Leaf).Equal(creationTime(authorityIn(t, backup).certificate)) {
		t.Error("the gateway has not renewed")
	}
}

func TestARevokedIntermediateAuthorityLetsNobodyIn(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir, options("localhost"))
	root := authorityIn(t, dir)
	middle, err := newAuthority(root.cluster, nil, creationTime(root.certificate).Add(1))
	must(t, err)
	vouched, err := root.crossSign(middle)
	must(t, err)
	key, err := newKey()
	must(t, err)
	leaf, err := middle.issue(request{role: Client, name: "vm1", key: key.Public(), life: day}, time.Now())
	must(t, err)
	client := newClient(t, dir, "vm1")
	client.Certificates = []tls.Certificate{{Certificate: [][]byte{leaf.Raw, vouched.Raw}, PrivateKey: key}}
	err, _ = greet(t, s.ForClients(), client)
	must(t, err)
	list, err := root.revoke([]string{vouched.SerialNumber.String()}, time.Now())
	must(t, err)
	must(t, writeFile(filepath.Join(dir, revokedFile), encodeRevoked(list)))
	s.refresh()
	if err, _ := greet(t, s.ForClients(), client); err == nil {
		t.Error("its client gets in")
	}
}

func TestCopiesOfTheLocalAdminAreRevoked(t *testing.T) {
	s := newSite(t)
	second := s.join(MDS)
	command := func(dir string) error {
		k, err := CommandLinks(dir, ModeRequire)
		must(t, err)
		return k.talk(t, MDS, s.first.address)
	}
	for _, at := range []*machine{s.first, second} {
		must(t, command(second.dir))
		laptop := t.TempDir()
		must(t, os.CopyFS(laptop, os.DirFS(second.dir)))
		must(t, os.Remove(filepath.Join(laptop, authorityKeyFile)))
		must(t, command(laptop))
		must(t, Revoke(at.dir, localAdmin, false))
		s.eachLearns("revoked")
		if command(laptop) == nil {
			t.Error("the copy gets in")
		}
		must(t, command(second.dir))
	}
}

func TestARevocationEndsOnlyEarlierCertificatesOfAnyMDS(t *testing.T) {
	s := newSite(t)
	second := s.join(MDS)
	newClient(t, s.first.dir, "vm1")
	s.eachLearns("at first")
	if others := othersIn(s.first.dir); !slices.Equal(others, []string{second.address}) {
		t.Errorf("the other MDS are %v", others)
	}
	must(t, Revoke(second.dir, "vm1", false))
	must(t, Consult(t.Context(), s.first.dir))
	later := newClient(t, s.first.dir, "vm1")
	s.eachLearns("revoked there, made here")
	must(t, second.source.CheckClient(later.Certificates[0].Leaf))

	must(t, Revoke(second.dir, "vm1", false))
	earlier := newClient(t, second.dir, "vm1")
	must(t, Consult(t.Context(), s.first.dir))
	must(t, Revoke(s.first.dir, "vm1", false))
	s.eachLearns("made there, revoked here")
	if second.source.CheckClient(earlier.Certificates[0].Leaf) == nil {
		t.Error("a certificate from before the revocation counts")
	}
}

package pki

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestTheListIsReadAndSentOnlyAfterAChange(t *testing.T) {
	s := newSite(t)
	second, known := s.join(MDS), ""
	next := func() answer {
		a, err := ask(t.Context(), s.first.address, second.source.current.Load().dialConfig(MDS), question{Known: known})
		must(t, err)
		known = a.Sum
		return a
	}
	newClient(t, s.first.dir, "vm1")
	must(t, os.Chtimes(filepath.Join(s.first.dir, clientsDir), time.Time{}, time.Now().Add(-time.Hour)))
	if news, err := unlisted(second.dir, next().Issued); err != nil || len(news) != 1 {
		t.Errorf("%d certificates are new, want vm1 alone: %v", len(news), err)
	}
	must(t, Revoke(s.first.dir, "vm1", false))
	if a := next(); a.Trust == nil || a.Issued != nil {
		t.Errorf("after a revocation: trust %t, %d bytes of the list", a.Trust != nil, len(a.Issued))
	}
	must(t, os.Truncate(listPath(s.first.dir, "vm1"), 0)) // seen only by who reads the file
	if next().Issued != nil {
		t.Error("the files of an unchanged directory were read")
	}
	newClient(t, s.first.dir, "vm2")
	if next().Issued == nil {
		t.Error("a new certificate is not sent")
	}
}

package main

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"
)

func TestClusterStatusNamesExpiredCertificates(t *testing.T) {
	now := time.Unix(1e9, 0)
	found := expiring([]certified{
		{id: "cs1"},
		{id: "cs2", shown: &x509.Certificate{NotAfter: now.Add(-time.Second)}},
		{id: "cs3", shown: &x509.Certificate{NotAfter: now.AddDate(0, 2, 0)}},
	}, now)
	if len(found) != 1 || !strings.Contains(found[0].What, "cs2 has expired") {
		t.Errorf("problems: %v", found)
	}
}

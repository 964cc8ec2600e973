package pki

import (
	"crypto/x509"
	"encoding/asn1"
)

// parseList is x509.ParseRevocationList, also for version 1, which `openssl ca -gencrl` writes without a crlnumber
// file. Such a list differs only in that it lacks the version field.
func parseList(der []byte) (*x509.RevocationList, error) {
	list, refusal := x509.ParseRevocationList(der)
	var signed struct{ Content, Algorithm, Signature asn1.RawValue }
	rest, err := asn1.Unmarshal(der, &signed)
	if refusal == nil || err != nil {
		return list, refusal
	}
	original := signed.Content.FullBytes
	signed.Content.FullBytes, signed.Content.Bytes = nil, append([]byte{asn1.TagInteger, 1, 1}, signed.Content.Bytes...)
	asVersion2, err := asn1.Marshal(signed)
	if err == nil {
		list, err = x509.ParseRevocationList(asVersion2)
	}
	if err != nil {
		return nil, refusal
	}
	list.Raw, list.RawTBSRevocationList = der[:len(der)-len(rest)], original // the signature covers these
	return list, nil
}

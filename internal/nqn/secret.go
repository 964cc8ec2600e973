package nqn

import "github.com/opencurve/curve-nbd/internal/dhchap"

// CheckSecret checks a secret for DH-HMAC-CHAP, as `nvme gen-dhchap-key` prints it. The error shows no part of it.
func CheckSecret(text []byte) error {
	_, err := dhchap.ParseSecret(text)
	return err
}

package dhchap

import (
	"crypto/rand"
	"math/big"
)

// The ids of Diffie-Hellman groups. Without one, an eavesdropper can test guesses of the secret.
const (
	groupNone  = 0
	group2048  = 1
	valueBytes = 2048 / 8
)

// prime is that of the group ffdhe2048 (RFC 7919), whose generator is 2.
var prime, _ = new(big.Int).SetString(""+
	"FFFFFFFFFFFFFFFFADF85458A2BB4A9AAFDC5620273D3CF1D8B9C583CE2D3695A9E13641146433FBCC939DCE249B3EF97D2FE363630C75D8F681B202AEC4617A"+
	"D3DF1ED5D5FD65612433F51F5F066ED0856365553DED1AF3B557135E7F57C935984F0C70E0E68B77E2A689DAF3EFE8721DF158A136ADE73530ACCA4F483A797A"+
	"BC0AB182B324FB61D108A94BB2C8E3FBB96ADAB760D7F4681D4F42A3DE394DF4AE56EDE76372BB190B07A7C8EE0A6D709E02FCE1CDF7E2ECC03404CD28342F61"+
	"9172FE9CE98583FF8E4F1232EEF28183C3FE3B1B4C6FAD733BB5FCBC2EC22005C58EF1837D1683B2C6F34A26C1B2EFFA886B423861285C97FFFFFFFFFFFFFFFF", 16)

func random(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b) // it never fails
	return b
}

// power raises a value to a private exponent. It returns nil for a value that would give a predictable result. It does
// not run in constant time, so an exponent must serve one exchange only.
func power(value, exponent []byte) []byte {
	v, one := new(big.Int).SetBytes(value), big.NewInt(1)
	if v.Cmp(one) <= 0 || v.Cmp(new(big.Int).Sub(prime, one)) >= 0 {
		return nil
	}
	return v.Exp(v, new(big.Int).SetBytes(exponent), prime).FillBytes(make([]byte, valueBytes))
}

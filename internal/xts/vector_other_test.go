//go:build !amd64

package xts

func variants(key *[KeySize]byte) map[string]*Cipher { return map[string]*Cipher{"portable": New(key)} }

package xts

// variants returns a cipher for each implementation that this processor can run.
func variants(key *[KeySize]byte) map[string]*Cipher {
	best := New(key)
	all := map[string]*Cipher{"best": best, "portable": {portable: best.portable}}
	if best.fast != nil && best.fast.wide {
		narrow := *best.fast
		narrow.wide = false
		all["narrow"] = &Cipher{fast: &narrow}
	}
	return all
}

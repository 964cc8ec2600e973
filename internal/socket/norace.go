//go:build !race

package socket

func noteSending()         {}
func noteReceived(uintptr) {}

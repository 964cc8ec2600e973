package virtual

import "testing"

// The clients of a server that a test has killed go on dialling it. If a server of another test got that address,
// it would answer them from its own data. The kernel repeats a port within about 150 choices.
func TestAddressOfAClosedListenerIsNotChosenAgain(t *testing.T) {
	chosen := map[string]bool{}
	for range 500 {
		l, err := Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		l.Close()
		address := l.Addr().String()
		if chosen[address] {
			t.Fatalf("%s is chosen again after %d addresses", address, len(chosen))
		}
		chosen[address] = true
	}
}

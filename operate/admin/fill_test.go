package admin

import "testing"

func TestOnlyGeneratedNamesCountAsLeftovers(t *testing.T) {
	for name, want := range map[string]bool{
		partialName("db", "0000beef"):  true,
		partialName("db2", "0000beef"): false,
		"db.partial-":                  false,
		"db.partial-20260101":          false,
		"db.partial-2026010120260102":  false,
	} {
		if got := isPartialOf("db", name); got != want {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}

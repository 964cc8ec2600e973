package identity

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestACertificateThatRunsOutIsATrouble(t *testing.T) {
	s := newSite(t)
	server := s.join(Chunkserver)
	own := server.source.current.Load().own.Leaf
	if !own.Equal(s.first.Shown(t.Context(), Chunkserver, server.address)) {
		t.Error("others do not see the server's certificate")
	}
	for left, want := range map[time.Duration]string{serverLife/3 - time.Hour: "[]", 28 * day: "is not renewed", -time.Second: "has expired"} {
		if got := fmt.Sprint(server.Troubles(own.NotAfter.Add(-left))); !strings.Contains(got, want) {
			t.Errorf("%v left: %s, want %q", left, got, want)
		}
	}
}

package curvebs_test

import (
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit/curvetest"
)

func TestNewMemberThatLeadsIsFoundBeforeTheMDSListsIt(t *testing.T) {
	for name, use := range map[string]func(writer, reader disk){
		"a write":                                func(writer, _ disk) { writer.put(0, 2) },
		"a reader that does not know the server": func(_, reader disk) { reader.has(0, 1) },
		"a question about holes":                 func(_, reader disk) { reader.allocated() },
	} {
		t.Run(name, func(t *testing.T) {
			simulated(t, curvetest.Options{}, func(r *rig) {
				r.fake.Unlist(2)
				_, writer := ledByFirst(r)
				reader := r.host("b").follow("v")
				r.fake.Lead(2)
				defer time.AfterFunc(10*time.Second, func() { r.fake.Lead(0) }).Stop()
				began := time.Now()
				use(writer, reader)
				if time.Since(began) > 500*time.Millisecond {
					r.Errorf("it took %v", time.Since(began))
				}
			})
		})
	}
}

// Package api describes volumes, devices, iSCSI targets and a gateway to programs. Its
// documents are what `-o json` and `-o yaml` print, and what tables are drawn from; they
// are made of what a gateway answers (gateway/control). The servers and copysets of a
// cluster are documents of operate/topology.
//
// They are a contract: keys are in snake_case and never change their meaning, sizes are
// integers of bytes, durations are seconds, times are RFC 3339 in UTC, and "" where there
// is none. A list is never null.
package api

import (
	"time"

	"github.com/opencurve/curve-nbd/backend/pb"
)

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format(time.RFC3339)
}

// timeOf is timeText of a time as it goes over the wire.
func timeOf(ns int64) string { return timeText(pb.TimeOf(ns)) }

// each is of for every one of list.
func each[M, D any](list []M, of func(M) D) []D {
	docs := make([]D, len(list))
	for i, m := range list {
		docs[i] = of(m)
	}
	return docs
}

// Package doctor checks a machine, its disks, and the network between it and a cluster. `curve-nbd doctor` shows the
// findings, and the commands that set a machine up refuse to go on after a failure.
//
// The checks change nothing, apart from an unnamed temporary file on each disk.
package doctor

import (
	"fmt"

	"github.com/opencurve/curve-nbd/internal/problem"
)

// Level says how much a finding matters.
type Level string

// Levels. The product works despite a Warning, but is slower or less safe than it could be.
const (
	OK      Level = "ok"
	Warning Level = "warning"
	Failed  Level = "failed"
)

// Finding is the result of one check. Its JSON form is a contract with scripts.
type Finding struct {
	Check string `json:"check"`
	Level Level  `json:"level"`
	What  string `json:"what"`
	// Do is the cure, "" if none is needed.
	Do string `json:"do"`
	// Problem is set if the finding is a problem that `curve-nbd health` lists too.
	Problem *problem.Problem `json:"problem,omitempty"`
}

// OfProblems returns a failed finding for each problem, or a warning if it is muted.
func OfProblems(check string, all []problem.Problem) (r Report) {
	for _, p := range all {
		f := found(check, "%s: %v", p.Kind, p).but(Failed, p.Do)
		f.Problem = &p
		if p.MutedUntil != "" {
			f.Level, f.What = Warning, f.What+" (muted until "+p.MutedUntil+")"
		}
		r = append(r, f)
	}
	return r
}

func (f Finding) String() string { return f.What + ": " + f.Do }

// Report is a list of findings.
type Report []Finding

// Of returns the findings of a level as lines.
func (r Report) Of(level Level) (lines []string) {
	for _, f := range r {
		if f.Level == level {
			lines = append(lines, f.String())
		}
	}
	return lines
}

// found returns a finding of level OK. The method Finding.but turns it into a warning or a failure.
func found(check, format string, args ...any) Finding {
	return Finding{Check: check, Level: OK, What: fmt.Sprintf(format, args...)}
}

func (f Finding) but(level Level, cure string) Finding {
	f.Level, f.Do = level, cure
	return f
}

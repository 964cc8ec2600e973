package testkit

import (
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// ExpectProblem returns the problem of a kind whose subject has this name, and fails the test if there is none. A test
// of the command demands such a call for every kind, so that no kind exists without a test that provokes it.
func ExpectProblem(t testing.TB, all []problem.Problem, kind problem.Kind, subject string) problem.Problem {
	t.Helper()
	for _, p := range all {
		if p.Kind == kind && p.Subject.Name == subject {
			return p
		}
	}
	t.Fatalf("no problem %s of %q among %#v", kind, subject, all)
	return problem.Problem{}
}

// ProblemsOf returns the problems of troubles.
func ProblemsOf(troubles []backend.Trouble) (all []problem.Problem) {
	for _, t := range troubles {
		all = append(all, t.AsProblem())
	}
	return all
}

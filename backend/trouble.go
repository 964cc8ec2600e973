package backend

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/onset"
	"github.com/opencurve/curve-nbd/internal/problem"
)

// Trouble is something that is wrong with a server or its disk.
type Trouble struct {
	// What is the whole description, in one text.
	What  string
	Since time.Time
	// Problem is the same trouble in structured form. It is zero in a Trouble that was made without TroubleOf.
	Problem problem.Problem
}

// TroubleOf returns the Trouble of a problem that began at a time, which is zero if it is unknown.
func TroubleOf(p problem.Problem, since time.Time) Trouble {
	return Trouble{What: p.Sentence(), Since: since, Problem: p.From(since)}
}

// AsProblem returns the Problem, or an unclassified one if the Trouble has only a description.
func (t Trouble) AsProblem() problem.Problem {
	if t.Problem.Kind == "" {
		return problem.New(problem.Unclassified, problem.Subject{}, "%s", t.What).From(t.Since)
	}
	return t.Problem
}

// Troubles lists what is wrong with a server or its disk. Each trouble has a name.
type Troubles struct {
	// Log gets a line when a trouble begins and when it is over.
	Log *slog.Logger
	// Changed, if not nil, is called whenever a trouble begins or ends.
	Changed func()

	board onset.Board[string, problem.Problem]
}

// Set is Report for trouble of no known kind, or ends the trouble of that name if what is "".
func (t *Troubles) Set(name, what string) {
	t.Report(name, problem.New(problem.Unclassified, problem.Subject{}, "%s", what))
}

// End ends the trouble of that name, if there is one.
func (t *Troubles) End(name string) { t.Report(name, problem.Problem{}) }

// Report sets the trouble of that name, or ends it if the problem has no What. It keeps the time of the first report.
func (t *Troubles) Report(name string, p problem.Problem) {
	switch {
	case p.What == "" && t.board.OK(name):
		t.Log.Info("trouble is over", "trouble", name)
	case p.What != "" && t.board.Fail(onset.UntilOK, name, p):
		t.Log.Error("in trouble", "trouble", name, "what", p.Sentence())
	default:
		return // at most the description has changed
	}
	if t.Changed != nil {
		t.Changed()
	}
}

// List returns the troubles, by name.
func (t *Troubles) List() (all []Trouble) {
	failing := t.board.All()
	for _, name := range slices.Sorted(maps.Keys(failing)) {
		all = append(all, TroubleOf(failing[name].Cause, failing[name].Since))
	}
	return all
}

// Problems returns the troubles as values, by name.
func (t *Troubles) Problems() (all []problem.Problem) {
	for _, one := range t.List() {
		all = append(all, one.Problem)
	}
	return all
}

// Except reports whether there is a trouble whose name is not among names.
func (t *Troubles) Except(names ...string) bool {
	for name := range t.board.All() {
		if !slices.Contains(names, name) {
			return true
		}
	}
	return false
}

// String returns all descriptions, "" for none.
func (t *Troubles) String() string {
	var what []string
	for _, one := range t.List() {
		what = append(what, one.What)
	}
	return strings.Join(what, "; ")
}

package api

import "github.com/opencurve/curve-nbd/backend/problem"

// asProblem returns the Problem, or makes one for a gateway up to version 0.3.0, which only describes its troubles.
func (t Trouble) asProblem() problem.Problem {
	if t.Problem.Kind != "" {
		return t.Problem
	}
	p := problem.New(problem.Unclassified, problem.Subject{}, "%s", t.What)
	if t.Volume != "" {
		p = problem.New(problem.VolumeErrors, problem.Volume.Named(t.Volume), "requests of volume %s fail: %s", t.Volume, t.What)
	}
	p.Since, p.Facts.Requests = t.Since, t.Requests
	return p
}

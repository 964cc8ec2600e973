package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/doctor"
)

// undoTimeout bounds the undoing of one step. It is above the time that systemd gives a server to stop.
const undoTimeout = 3 * time.Minute

type action func(context.Context) error

type step struct {
	what string
	// undo also runs after a failed do. It is nil if there is nothing to undo.
	do, undo action
}

// Plan is a change of the machine that has not been made yet.
type Plan struct {
	say      func(string)
	findings doctor.Report
	steps    []step
	// afterwards has advice that follows the last step.
	afterwards []string
	closers    []func()
}

func (p *Plan) add(do, undo action, format string, args ...any) {
	p.steps = append(p.steps, step{fmt.Sprintf(format, args...), do, undo})
}

func (p *Plan) find(level doctor.Level, what, cure string) {
	p.findings = append(p.findings, doctor.Finding{Level: level, What: what, Do: cure})
}

// Steps describes each step in a line.
func (p *Plan) Steps() (lines []string) {
	for _, s := range p.steps {
		lines = append(lines, s.what)
	}
	return lines
}

// Check prints the warnings, and returns a plain.ErrUsage if the plan cannot work.
func (p *Plan) Check() error {
	for _, line := range p.findings.Of(doctor.Warning) {
		p.say("warning: " + line)
	}
	if failed := p.findings.Of(doctor.Failed); len(failed) > 0 {
		return plain.UsageErrorf("%s", strings.Join(failed, "\n"))
	}
	return nil
}

// Run checks the plan and does its steps. If a step fails or ctx ends, it undoes the steps in reverse order. It stops
// at a step that cannot be undone, because that step still needs the earlier ones.
func (p *Plan) Run(ctx context.Context) error {
	if err := p.Check(); err != nil {
		return err
	}
	for i, s := range p.steps {
		p.say(s.what)
		if err := s.do(ctx); err != nil || ctx.Err() != nil {
			if ctx.Err() != nil {
				err = errors.New("interrupted")
			}
			return errors.Join(fmt.Errorf("%s: %w", s.what, err), p.undo(context.WithoutCancel(ctx), p.steps[:i+1]))
		}
	}
	if len(p.steps) == 0 {
		p.say("there is nothing to change")
	}
	for _, line := range p.afterwards {
		p.say(line)
	}
	return nil
}

func (p *Plan) undo(ctx context.Context, done []step) error {
	for _, s := range slices.Backward(done) {
		if s.undo == nil {
			continue
		}
		p.say("undo: " + s.what)
		undoing, cancel := context.WithTimeout(ctx, undoTimeout)
		err := s.undo(undoing)
		cancel()
		if err != nil {
			return fmt.Errorf("the steps up to %q stay, because %v: repeat the command to finish, or run `curve-nbd cluster leave`", s.what, err)
		}
	}
	return nil
}

// Close releases the connections of a plan.
func (p *Plan) Close() {
	for _, release := range slices.Backward(p.closers) {
		release()
	}
}

// planner makes a Plan for a machine.
type planner struct {
	Machine
	state
	*Plan
	// cluster is nil until it is needed, and for a new cluster until its MDS runs.
	cluster *cluster
	// former is nil unless the machine that joins was reinstalled.
	former *formerInstall
	// releaseMDS frees the machine's reservation for an MDS. It is nil if there is none.
	releaseMDS func()
}

func (m Machine) plan(steps func(*planner) error) (*Plan, error) {
	s, err := m.read()
	if err != nil {
		return nil, err
	}
	p := &planner{Machine: m, state: s, Plan: &Plan{say: m.Say}}
	if err := steps(p); err != nil {
		p.Close()
		return nil, err
	}
	return p.Plan, nil
}

package cmdline

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/operate/host/curvetab"
)

// Scripts for Curve's own curve-nbd spell some things in ways that are no flags here.

// curveFlagName returns our name of a flag that has '_' for '-'.
func (l *commandLine) curveFlagName(name string) string {
	if ours := strings.ReplaceAll(name, "_", "-"); l.anyFlag[name] == nil && l.anyFlag[ours] != nil {
		return ours
	}
	return name
}

// translateTimeout gives `map --timeout 7200`, without a unit, Curve's meaning: seconds until IO fails.
func (l *commandLine) translateTimeout() error {
	at := slices.IndexFunc(l.flags, func(f givenFlag) bool { return f.is("timeout") })
	if at < 0 || l.name() != l.app.Name+" map" {
		return nil
	}
	seconds, err := strconv.ParseUint(l.flags[at].value, 10, 32)
	if err != nil {
		return nil
	}
	if slices.ContainsFunc(l.flags, func(f givenFlag) bool { return f.is("reattach-timeout") }) {
		return plain.UsageErrorf("--timeout %d, without a unit, means --reattach-timeout %[1]ds: give one of them, or write --timeout %[1]ds", seconds)
	}
	l.flags = slices.Delete(l.flags, at, at+1)
	resend, fail := curvetab.CurveTimeouts(int64(seconds))
	add := func(name string, d time.Duration) {
		if d > 0 {
			l.flags = append(l.flags, givenFlag{name: "--" + name, flag: l.anyFlag[name], value: d.String()})
		}
	}
	add("timeout", resend)
	add("reattach-timeout", fail)
	return nil
}

func (f givenFlag) is(name string) bool { return f.flag != nil && f.flag.Names()[0] == name }

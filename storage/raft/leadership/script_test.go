package leadership

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/timing"
)

// A script in testdata has one call of a Machine on each line, and behind "->" the action that must follow:
//
//	copyset | mds          begins a new machine, which leads term 1 of the voters 1, 2 and 3, and serves
//	set FACT...            changes facts from now on; a fact is name=value, or a name for true
//	at TIME FACT... -> A   Review, with facts that hold for this call only
//	heard ANSWER... -> A   Heard: for each follower "away", or the time of its fsync with ",full" or ",unwell"
//	ok | failed -> A       Tried
//	rescue TIME BOOL -> claim | wait
//
// Several calls may share a line, with semicolons between them.
func TestScripts(t *testing.T) {
	files, _ := filepath.Glob("testdata/*.txt")
	moved := map[Reason]bool{None: true}
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		s := script{t: t}
		for i, line := range strings.Split(string(text), "\n") {
			line, _, _ = strings.Cut(line, "#")
			for call := range strings.SplitSeq(line, ";") {
				call, want, _ := strings.Cut(call, "->")
				if got := s.run(strings.Fields(call)); got != strings.TrimSpace(want) {
					t.Errorf("%s:%d: %s-> %s, want%s", file, i+1, call, got, want)
				}
				moved[s.move.Why] = moved[s.move.Why] || s.move.Step >= Transfer
			}
		}
	}
	for why := range Reason(len(reasons)) {
		if !moved[why] {
			t.Errorf("no script moves a leadership because %v", why)
		}
	}
}

type script struct {
	Machine
	t     *testing.T
	now   time.Time
	facts Facts
}

func (s *script) run(words []string) string {
	if len(words) == 0 {
		return ""
	}
	switch verb, args := words[0], words[1:]; verb {
	case "copyset", "mds":
		s.Machine = Machine{Times: timing.Scale(1).Copyset()}
		s.facts = Facts{Term: 1, Others: []backend.ServerID{2, 3}, Serves: true, Compares: true, Health: Health{Sync: time.Millisecond}}
		if verb == "mds" {
			s.Times, s.facts.Compares = timing.Scale(1).MDS(), false
		}
	case "set":
		s.facts = s.with(args)
	case "at":
		s.now = time.Unix(0, 0).Add(s.duration(args[0]))
		return describe(s.Review(s.now, s.with(args[1:])))
	case "heard":
		answers := map[backend.ServerID]Follower{}
		for i, id := range s.facts.Others {
			answers[id] = Follower{}
			if sync, state, _ := strings.Cut(args[i], ","); sync != "away" {
				answers[id] = Follower{true, s.duration(sync), state == "full", state == "unwell"}
			}
		}
		return describe(s.Heard(s.now, answers))
	case "ok", "failed":
		return describe(s.Tried(verb == "ok"))
	case "rescue":
		if s.Rescue(time.Unix(0, 0).Add(s.duration(args[0])), args[1] == "true") {
			return "claim"
		}
		return "wait"
	default:
		s.t.Fatalf("unknown call %q", verb)
	}
	return ""
}

func (s *script) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	if err != nil {
		s.t.Fatal(err)
	}
	return d
}

func (s *script) with(facts []string) Facts {
	f := s.facts
	for _, fact := range facts {
		name, value, _ := strings.Cut(fact, "=")
		if d, err := time.ParseDuration(value); err == nil {
			value = fmt.Sprint(int64(d))
		}
		in := json.NewDecoder(strings.NewReader(fmt.Sprintf("{%q: %s}", name, cmp.Or(value, "true"))))
		in.DisallowUnknownFields()
		if err := in.Decode(&f); err != nil {
			s.t.Fatalf("%s: %v", fact, err)
		}
	}
	return f
}

func describe(a Action) string {
	text := [...]string{"stay", "ask", "probe", "transfer", "force", "abdicate"}[a.Step]
	if a.To != 0 {
		text += fmt.Sprint(" ", uint32(a.To))
	}
	if a.Step == Transfer {
		text += fmt.Sprint(" within ", a.Timeout)
	}
	return text
}

package problem

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

func TestListSurvivesItsEncoding(t *testing.T) {
	p := New(DiskHung, Subject{Type: Chunkserver, Name: "cs2", Machine: "n1", Disk: "/d1"}, "hangs").Explained("slow", "look").From(time.Unix(1e9, 0))
	p.Facts = Facts{Copysets: 3, WaitSeconds: 1.5, Servers: "cs1,cs3"}
	if got := Decode(ListOf(p).Encode()); !slices.Equal(got.All(), []Problem{p}) || !got.Has(DiskFull, DiskHung) || got.Has(DiskFull) {
		t.Errorf("got %#v", got.All())
	}
	if data := ListOf().Encode(); data != nil || Decode(data) != (List{}) || Decode([]byte("[]")) != (List{}) {
		t.Errorf("no problems are encoded as %q, or do not decode as the zero List", data)
	}
}

func TestTooMuchToSayKeepsTheWorstProblem(t *testing.T) {
	for _, text := range []string{"short", "x" + strings.Repeat("ü", maxText), strings.Repeat("<", 2*maxText), "\xff"} {
		var all []Problem
		for i := range 3 * maxListed {
			all = append(all, New(DiskSlow, Chunkserver.Named(fmt.Sprint(i)), "%s", text).Explained(text, text))
		}
		data := ListOf(append(all, New(DataLost, Subject{}, "%s", text))...).Encode()
		got := Decode(data).All()
		if len(data) > maxEncoded || len(got) < 2 || len(got) > maxListed || got[0].Kind != DataLost || got[1].Subject.Name != "0" {
			t.Fatalf("%.10q: %d bytes with %d problems", text, len(data), len(got))
		}
		if what := got[0].What; what == "" || len(what) > maxText || !utf8.ValidString(what) {
			t.Errorf("%.10q has become %q", text, what)
		}
	}
}

func TestUnreadableListDoesNotPassForHealthy(t *testing.T) {
	for _, data := range []string{"{", "{}", `[{"kind":7}]`, "[{}]", "[" + strings.Repeat("{},", maxListed) + "{}]", "[]" + strings.Repeat(" ", maxEncoded)} {
		if got := Decode([]byte(data)).All(); len(got) != 1 || got[0].Kind != Unclassified || got[0].Severity != Degraded {
			t.Errorf("%.20q: %#v", data, got)
		}
	}
}

func TestProblemsOfALaterReleaseArePassedOn(t *testing.T) {
	sent := `[{"kind":"on-fire","severity":"outage","new":1}, {"kind":"dusty","severity":"cosmetic"}, {"kind":"no-mds","muted_until":"2099-01-01T00:00:00Z"}]`
	want := []Problem{{Kind: "on-fire", Severity: Outage}, {Kind: NoMDS, Severity: Outage}, {Kind: "dusty", Severity: Degraded}}
	if got := Decode(Decode([]byte(sent)).Encode()).All(); !slices.Equal(got, want) {
		t.Errorf("got %#v", got)
	}
}

func TestWorstIgnoresWhatIsMuted(t *testing.T) {
	muted := Problem{Severity: Outage, MutedUntil: "later"}
	for want, all := range map[Severity][]Problem{
		"": {muted}, Planned: {{Severity: Planned}, muted}, Degraded: {{Severity: Degraded}, {Severity: Planned}}, Outage: {{Severity: Degraded}, {Severity: Outage}},
	} {
		if got := Worst(all); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestKeyOutlastsChangesOfWordsAndOfCopysets(t *testing.T) {
	if New(NoQuorum, Copysets.Named("3"), "a").Key() != New(NoQuorum, Copysets.Named("3-5"), "b").Key() {
		t.Error("a further copyset makes a new problem")
	}
	if New(DiskFull, Chunkserver.Named("cs1"), "a").Key() == New(DiskFull, Chunkserver.Named("cs2"), "a").Key() {
		t.Error("two disks have one key")
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(ListOf(New(DiskFull, MDS.Named("mds1"), "full")).Encode())
	f.Add([]byte(`[null,{"severity":"x","muted_until":"y","what":"\ud800"}]`))
	f.Fuzz(func(t *testing.T, data []byte) {
		all := Decode(data).All()
		for _, p := range all {
			if len(all) > maxListed || p.Kind == "" || p.Severity.Compare("") <= 0 || p.MutedUntil != "" || p != p.bounded() {
				t.Fatalf("one of %d is %#v", len(all), p)
			}
		}
		if again := ListOf(all...).Encode(); len(again) > maxEncoded || again != nil && Worst(Decode(again).All()) != Worst(all) {
			t.Errorf("it is passed on as %q", again)
		}
	})
}

//go:build !quick

package surface

import (
	"slices"
	"strings"
	"testing"
)

func TestLinesOfASample(t *testing.T) {
	// The directory is a part of this module, which ./... finds only from inside.
	lines, err := Of("testdata/sample", "./...")
	if err != nil {
		t.Fatal(err)
	}
	want := []string{
		"env AWS_SAMPLE",
		"http GET /sample",
		"json view .inner object",
		"json view .inner.size is always present",
		"json view .inner.size number",
		"json view .name is always present",
		"json view .name string",
		"json view .tags array",
		"json view .tags[] string",
		"json view object",
		"metric sample_reads",
		"metric sample_reads label op",
		"metric sample_reads label volume",
		"metric sample_retries",
		"metric sample_retries label reason",
		"metric sample_writes",
	}
	if !slices.Equal(lines, want) {
		t.Errorf("the lines are\n%s", strings.Join(lines, "\n"))
	}
}

func TestMergeKeepsWhatIsMissing(t *testing.T) {
	listed, present := []string{"a", "b int"}, []string{"a", "b string", "c"}
	merged := Merge(listed, present)
	if !slices.Equal(merged, []string{"a", "b int", "b string", "c"}) {
		t.Errorf("merged: %q", merged)
	}
	if gone := Missing(merged, present); !slices.Equal(gone, []string{"b int"}) {
		t.Errorf("missing: %q", gone)
	}
}

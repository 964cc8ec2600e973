package main

import (
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/cmd/curve-nbd/internal/cmdline"
)

func TestEachConfirmationBelongsToACommandAndIsInTheReference(t *testing.T) {
	page, err := os.ReadFile(referencePath(t, "json.md"))
	if err != nil {
		t.Fatal(err)
	}
	for name, c := range confirmations {
		command := &cli.Command{Subcommands: newApp(io.Discard, io.Discard).Commands}
		for word := range strings.FieldsSeq(name) {
			command = command.Command(word)
			if command == nil {
				t.Fatalf("there is no command %q", name)
			}
		}
		if c.flag != "" && !cmdline.HasFlag(command.Flags, c.flag) {
			t.Errorf("%s has no flag --%s", name, c.flag)
		}
		for words, warning := range map[string]string{name: c.always, name + " --" + c.flag: c.withFlag} {
			if row := fmt.Sprintf("| `%s` | %s |", words, warning); warning != "" && !strings.Contains(string(page), row) {
				t.Errorf("json.md lacks the row %s", row)
			}
		}
	}
}

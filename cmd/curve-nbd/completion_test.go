package main

import (
	"bytes"
	"context"
	"os"
	"strings"
	"testing"
)

// offered is what completes the last word of a line, as one text.
func offered(line string) string {
	var out bytes.Buffer
	answerCompletion(context.Background(), strings.Split(line, " "), &out)
	kind, lines, _ := strings.Cut(strings.TrimSpace(out.String()), "\n")
	if kind != "words" {
		return kind
	}
	var words []string
	for line := range strings.Lines(lines) {
		word, _, _ := strings.Cut(line, "\t")
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

func TestCompletionOffersWhatMayComeNext(t *testing.T) {
	t.Setenv("CURVE_CONFIG", os.DevNull)
	t.Setenv("CURVE_CONTROL", "unix:/nonexistent/control.sock")
	for _, c := range []struct{ name, line, want string }{
		{"commands", "vo", "volume"},
		{"no hidden commands", "claim", ""},
		{"flags without a command", "--", "--help --version"},
		{"subcommands", "volume rec", "recover recycled"},
		{"subcommands behind a flag", "-o json volume rec", "recover recycled"},
		{"subcommands for help", "help volume rec", "recover recycled"},
		{"flags of the command, not of others", "volume list --", "--help --recycled --output --control --control-timeout --config --tls-dir"},
		{"flags with one letter", "volume list -o", "-o"},
		{"flags that are given already, but for lists", "serve --nbd-listen unix:/a --owner a --nb", "--nbd-listen --nbd-tls"},
		{"values to choose from", "volume list -o ", "table json yaml"},
		{"values behind an equals sign", "volume list --output=j", "--output=json"},
		{"values of which there may be more", "bench --backend memory,n", "memory,null"},
		{"values of this command's flag of that name", "volume create --block-size ", "512 4096"},
		{"values of a switch", "volume rm --purge=", "--purge=true --purge=false"},
		{"values nobody knows", "volume create --size ", ""},
		{"value of no flag", "volume list --nonsense=", ""},
		{"kinds of address", "serve --nbd-listen ", "unix: tcp:"},
		{"file", "serve --config /e", "files 0"},
		{"file behind an equals sign", "serve --config=/e", "files 9"},
		{"directory", "serve --data-dir ", "dirs 0"},
		{"socket", "volume list --control unix:/r", "files 5"},
		{"socket in a list", "serve --nbd-listen=unix:/a,unix:/b", "files 26"},
		{"arguments to choose from", "completion z", "zsh"},
		{"names, without a gateway", "volume info ", ""},
		{"a new name", "volume create ", ""},
		{"image to import", "volume import /e", "files 0"},
		{"format of an image", "volume import --format q", "qcow2 qed"},
		{"no more arguments", "completion zsh ", ""},
		{"arguments behind two dashes", "completion -- ", "bash zsh fish"},
		{"no flags behind two dashes", "volume info -- --", ""},
		{"unknown command", "volme ", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := offered(c.line); got != c.want {
				t.Errorf("%q: offers %q, want %q", c.line, got, c.want)
			}
		})
	}
}

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestSettingsOfAServerAreCheckedWithoutStartingIt(t *testing.T) {
	file := filepath.Join(t.TempDir(), "mds.yaml")
	for text, want := range map[string]string{"backup_dir: /b": "", "backup_dri: /b": "backup_dri", "backup_keep: many": "backup_keep"} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := checkSettings("mds", file); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", text, err)
		}
	}
}

package embedded_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/waits"
	"github.com/opencurve/curve-nbd/storage/chunkstore"
	"github.com/opencurve/curve-nbd/storage/embedded"
)

// Releases up to 0.5.0 refuse any format but 1.
func TestDirectoryHasFormat2WhileItsIntentLogIsInUse(t *testing.T) {
	wantFormat := func(dir, format string) {
		t.Helper()
		identity, err := os.ReadFile(filepath.Join(dir, "curve-nbd.json"))
		if err != nil || !strings.Contains(string(identity), `"format": `+format) {
			t.Errorf("want format %s: %s, %v", format, identity, err)
		}
	}
	b := openDir(t, t.TempDir(), embedded.Options{Chunks: chunkstore.Options{Intents: chunkstore.IntentLog{MaxBytes: 1 << 20}}})
	createVolume(t, b, "v", 1)
	lease := openVolume(t, b, "v")
	chunks := allocate(t, b, lease, 0).Chunks
	want := strings.Repeat("data", 1024)
	must(t, waits.PollFor(t.Context(), func() bool {
		for _, chunk := range chunks {
			must(t, do(b, backend.Op{Kind: backend.OpWrite, Volume: lease.Volume.ID, Epoch: lease.Epoch, Chunk: chunk, Len: 4096, Data: []byte(want)}))
		}
		must(t, do(b, backend.Op{Kind: backend.OpFlush, Volume: lease.Volume.ID, Epoch: lease.Epoch}))
		return b.Chunks().(*chunkstore.Store).Stats().IntentWrites > 0
	}))
	must(t, write(b, lease, chunks[0], "last"))
	copied, withoutLog := t.TempDir(), t.TempDir()
	must(t, os.CopyFS(copied, os.DirFS(b.Dir())))
	must(t, os.CopyFS(withoutLog, os.DirFS(b.Dir())))
	wantFormat(copied, "2")
	closeBackend(t, b)
	wantFormat(b.Dir(), "1")

	_, err := embedded.Open(copied, embedded.Options{ReadOnly: true, Log: quiet})
	wantErr(t, err, backend.ErrReadOnly, "intent log", "for writing once")
	b = openDir(t, copied, embedded.Options{})
	wantFormat(copied, "1")
	if got := read(t, b, openVolume(t, b, "v"), chunks[0]); got != strings.Repeat("last", 1024) {
		t.Errorf("the copy has %.8q", got)
	}

	must(t, os.Remove(filepath.Join(withoutLog, "chunks.intents")))
	_, err = embedded.Open(withoutLog, embedded.Options{Log: quiet})
	wantErr(t, err, backend.ErrChecksum, "chunks.intents", `setting "format" to 1`)
}

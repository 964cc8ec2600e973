package nbd_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// toolTimeout bounds one run of a foreign program.
const toolTimeout = 2 * time.Minute

// tool runs a program and returns what it wrote to stdout.
func tool(t *testing.T, name string, args ...string) string {
	t.Helper()
	out, errs, err := tryTool(t, name, args...)
	if err != nil {
		t.Fatalf("%s %s: %v\n%s%s", name, strings.Join(args, " "), err, out, errs)
	}
	return out
}

func tryTool(t *testing.T, name string, args ...string) (stdout, stderr string, err error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), toolTimeout)
	defer cancel()
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	cmd.Dir = t.TempDir()
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	cmd.WaitDelay = time.Second
	err = cmd.Run()
	return out.String(), errs.String(), err
}

// overBoth runs an interop test over unix and TCP, on memory and on disk, with a volume
// that is quickly copied. The quick tier has two of the four pairs.
func overBoth(t *testing.T, test func(t *testing.T, tg *target)) {
	for _, network := range []string{"unix", "tcp"} {
		if network == "unix" || !testing.Short() {
			t.Run(network+" memory", func(t *testing.T) { test(t, serve(t, setup{network: network, size: 32 * mib})) })
		}
		if network == "tcp" || !testing.Short() {
			t.Run(network+" disk", func(t *testing.T) { test(t, serve(t, setup{network: network, size: 32 * mib, dir: t.TempDir()})) })
		}
	}
}

// sparseFile makes a file of the export's size with some data in it.
func sparseFile(t *testing.T, tg *target) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "sparse.img")
	f, err := os.Create(path)
	must(t, err)
	defer f.Close()
	must(t, f.Truncate(int64(tg.size)))
	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	source := randomBytes(seed)
	random := rand.New(source)
	for range 40 {
		data := make([]byte, 512*(1+random.IntN(512)))
		source.Read(data)
		at := random.Int64N(int64(tg.size)-int64(len(data))) &^ 511
		_, err := f.WriteAt(data, at)
		must(t, err)
	}
	return path
}

func sha256Of(t *testing.T, path string) string {
	t.Helper()
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	h := sha256.New()
	_, err = io.Copy(h, f)
	must(t, err)
	return hex.EncodeToString(h.Sum(nil))
}

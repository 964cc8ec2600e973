package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/opencurve/curve-nbd/testkit"
	"github.com/opencurve/curve-nbd/testkit/need"
	"github.com/opencurve/curve-nbd/testkit/tier"
)

// root is that of the sources.
const root = "../../.."

// codeBlock is one that a page sets between lines of ```. What stands behind the first of
// them is its kind:
//
//	sh              a test types it into a shell, after the page's earlier ones
//	sh needs THINGS  no test can, for want of these
//	go, text, ...   it is no commands
type codeBlock struct{ kind, text string }

func (b codeBlock) typed() bool { return b.kind == "sh" }

// codeBlocks returns those of a page, by its path below root.
func codeBlocks(t *testing.T, page string) (blocks []codeBlock) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(root, page))
	must(t, err)
	inside := false
	for line := range strings.Lines(string(text)) {
		kind, border := strings.CutPrefix(line, "```")
		kind = strings.TrimSpace(kind)
		switch {
		case border && !inside && kind == "":
			t.Errorf("%s has a block of code that does not say what it is, such as ```sh", page)
			fallthrough
		case border && !inside:
			blocks = append(blocks, codeBlock{kind: kind})
			inside = true
		case border:
			inside = false
		case inside:
			blocks[len(blocks)-1].text += line
		}
	}
	return blocks
}

// checkout is what of the sources `make run` needs, with a compiler that is quick: it
// takes the program that is built already.
func (n *newcomer) checkout() (path string) {
	n.t.Helper()
	must(n.t, os.CopyFS(filepath.Join(n.home, "scripts"), os.DirFS(filepath.Join(root, "scripts"))))
	for _, file := range []string{"Makefile", "README.md"} {
		n.install(filepath.Join(root, file), filepath.Join(n.home, file))
	}
	tools := filepath.Join(n.home, "go", "bin")
	compiler := filepath.Join(tools, "go")
	must(n.t, os.MkdirAll(tools, 0o755))
	testkit.InstallProgram(n.t, compiler, []byte("#!/bin/sh\nmkdir -p bin && mv curve-nbd bin/\n"))
	n.own(n.home)
	return tools + ":/usr/bin:/bin"
}

var _ = tier.Add(TestReadmeQuickStartWorksAsItStands, tier.Quick)

// Who types the quick start as it stands gets what it promises, in a shell that knows
// nothing.
func TestReadmeQuickStartWorksAsItStands(t *testing.T) {
	t.Parallel()
	need.Tools(t, "make", "qemu-img", "nbdinfo", "nbdcopy", "fio", "curl")
	need.QEMUWithISCSI(t)
	blocks := codeBlocks(t, "README.md")
	blocks = slices.DeleteFunc(blocks, func(b codeBlock) bool { return strings.HasPrefix(b.kind, "sh needs root") }) // TestKernel types these
	if len(blocks) < 2 || !strings.HasPrefix(blocks[0].text, "make run ") {
		t.Fatalf("README does not begin with make run: %q", blocks)
	}
	n := arrive(t)
	path := n.checkout()
	nbd, http, iscsi := freeAddress(t), freeAddress(t), freeAddress(t) // the usual ones may be taken here
	usual := strings.NewReplacer("127.0.0.1:10809", nbd, "127.0.0.1:9480", http, "127.0.0.1:3260", iscsi)

	running := start(t, n.command([]string{"PATH=" + path, "CURVE_NBD_LISTEN=tcp:" + nbd, "CURVE_HTTP_LISTEN=" + http, "CURVE_ISCSI_LISTEN=" + iscsi},
		"bash", "-c", "exec make run >&2"))
	t.Cleanup(func() { _ = syscall.Kill(-running.cmd.Process.Pid, syscall.SIGKILL) })
	running.awaitLog("Ctrl-C stops it")
	for _, line := range strings.Split(strings.TrimSpace(usual.Replace(blocks[1].text)), "\n") {
		line = strings.ReplaceAll(line, "$PWD", n.home)
		if !strings.Contains(running.said(), line) {
			t.Errorf("make run does not say to try %q", line)
		}
	}

	typed := ""
	for _, b := range blocks {
		if b.typed() {
			typed += b.text
		}
	}
	said, err := n.command(nil, "bash", "-exc", usual.Replace(typed)).CombinedOutput()
	if err != nil {
		t.Fatalf("%v after\n%s", err, said)
	}

	if err := syscall.Kill(-running.cmd.Process.Pid, syscall.SIGINT); err != nil { // Ctrl-C
		t.Fatal(err)
	}
	select {
	case <-running.exited:
	case <-time.After(testTimeout):
		t.Fatal("make run does not end")
	}
	gone := n.command(nil, "bin/curve-nbd", "status")
	if said, err := gone.CombinedOutput(); err == nil || !strings.Contains(string(said), "start one with `curve-nbd serve`") {
		t.Errorf("after Ctrl-C, status says %v: %s", err, said)
	}
}

// Who types the commands of a page one after the other, in an empty directory, sees no error.
func TestPagesWorkAsTheyStand(t *testing.T) {
	t.Parallel()
	need.Tools(t, "qemu-img", "nbdcopy", "fio", "curl")
	for _, page := range pages(t) {
		typed := ""
		for _, b := range codeBlocks(t, page) {
			if b.typed() {
				typed += b.text
			}
		}
		if typed == "" || page == "README.md" { // which has a test of its own
			continue
		}
		t.Run(page, func(t *testing.T) {
			n := arrive(t)
			t.Cleanup(n.killAll)
			var free []string // the usual addresses may be taken here
			for _, usual := range []string{"127.0.0.1:10809", "127.0.0.1:9479", "127.0.0.1:9480", "127.0.0.1:3260"} {
				free = append(free, usual, freeAddress(t))
			}
			port := basePort(t)
			free = append(free, "127.0.0.1:6700", "127.0.0.1:"+port)
			shell := n.command([]string{"PATH=" + n.home + ":/usr/bin:/bin", "CURVE_BASE_PORT=" + port},
				"bash", "-exc", strings.NewReplacer(free...).Replace(typed))
			if said, err := shell.CombinedOutput(); err != nil {
				t.Fatalf("%v after\n%s", err, said)
			}
		})
	}
}

// pages returns the documentation that git tracks, as paths below root.
func pages(t *testing.T) []string {
	t.Helper()
	files, err := need.TrackedFiles(root)
	if err != nil {
		need.Missing(t, "only a git checkout of this user tells which pages are the project's: %v", err)
	}
	return slices.DeleteFunc(files, func(file string) bool { return filepath.Ext(file) != ".md" })
}

// Command image builds the container image from Debian's packages, without root, a registry or a daemon. It writes a
// tar file for `ctr images import` or `docker load`. `make image` runs it.
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

// packages have what the driver and the chart's scripts run. The chart stores its certificates with curl.
const packages = "base-files dash coreutils mount util-linux e2fsprogs xfsprogs cryptsetup-bin kmod curl ca-certificates"

func main() {
	program := flag.String("program", "", "the static curve-nbd `FILE` (required)")
	notices := flag.String("notices", "", "the `FILE` with the licenses of the program and of what it contains (required)")
	out := flag.String("o", "curve-nbd-image.tar", "write the image to `FILE`")
	tag := flag.String("tag", "localhost/curve-nbd:latest", "call the image `NAME`")
	flag.Parse()
	if err := build(*program, *notices, *out, *tag); err != nil {
		fmt.Fprintln(os.Stderr, "image:", err)
		os.Exit(1)
	}
	fmt.Println(*out)
}

func build(program, notices, out, tagText string) error {
	tag, tagErr := name.NewTag(tagText)
	binary, err := os.ReadFile(program)
	licenses, noticesErr := os.ReadFile(notices)
	if err = cmp.Or(tagErr, err, noticesErr); err != nil {
		return fmt.Errorf("check -tag, -program and -notices: %w", err)
	}
	work, err := os.MkdirTemp("", "curve-nbd-image")
	if err != nil {
		return err
	}
	defer os.RemoveAll(work)
	system, ours := filepath.Join(work, "system"), filepath.Join(work, "ours")
	err = errors.Join(unpackDebian(work, system, strings.Fields(packages)), writeFile(ours, "usr/bin/curve-nbd", binary, 0o755),
		writeFile(ours, "usr/share/doc/curve-nbd/THIRD-PARTY-NOTICES", licenses, 0o644))
	if err != nil {
		return err
	}
	image, err := imageOf(system, ours)
	if err != nil {
		return err
	}
	return tarball.WriteToFile(out, tag, image)
}

// imageOf makes a layer of each directory. The same files give the same digest.
func imageOf(roots ...string) (v1.Image, error) {
	var layers []v1.Layer
	for _, root := range roots {
		// The mode drops set-user-ID bits, and the effect of the umask.
		if _, err := run(root, "tar", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--mtime=@0", "--mode=a+rX,go-w,ug-s", "-cf", root+".tar", "."); err != nil {
			return nil, err
		}
		layer, err := tarball.LayerFromFile(root+".tar", tarball.WithCompressedCaching)
		if err != nil {
			return nil, err
		}
		layers = append(layers, layer)
	}
	base, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{
		OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"},
		Config: v1.Config{
			Entrypoint: []string{"curve-nbd"},
			// cryptsetup would wait for the host's udev, which cannot answer into a container.
			Env: []string{"PATH=/usr/sbin:/usr/bin:/sbin:/bin", "DM_DISABLE_UDEV=1"},
		},
	})
	if err != nil {
		return nil, err
	}
	return mutate.AppendLayers(base, layers...)
}

// Package support writes the archive for a bug report.
//
// It reads no file of keys or passwords, and no raw metadata. A token is the only secret that a setting can hold,
// and is removed from all parts.
package support

import (
	"archive/tar"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/pki"
)

// collectTimeout bounds the collection. All parts are read at once.
const collectTimeout = 10 * time.Second

// Write creates the archive, and returns a line for each reason why parts are missing from it.
func Write(ctx context.Context, path string, from Sources) (missing []string, err error) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil, fmt.Errorf("%w: give the name of a new file", backend.ErrExists)
	} else if err != nil {
		return nil, err
	}
	parts := from.parts()
	missing = collect(ctx, parts)
	parts = append(parts, part{name: "missing.txt", data: []byte(strings.Join(missing, "\n") + "\n")})
	if err := errors.Join(ctx.Err(), pack(file, parts), file.Close()); err != nil {
		return nil, errors.Join(err, os.Remove(path))
	}
	return missing, nil
}

func collect(ctx context.Context, parts []part) (missing []string) {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	var reading sync.WaitGroup
	for i := range parts {
		p := &parts[i]
		reading.Go(func() { p.data, p.err = p.read(ctx) })
	}
	reading.Wait()
	byReason := map[string][]string{}
	for _, p := range parts {
		if p.err != nil && !errors.Is(p.err, backend.ErrNotSupported) {
			byReason[p.err.Error()] = append(byReason[p.err.Error()], p.name)
		}
	}
	for reason, names := range byReason {
		missing = append(missing, plain.Name(strings.Join(names, ", ")+": "+reason))
	}
	slices.Sort(missing)
	return missing
}

func pack(to io.Writer, parts []part) error {
	zipped := gzip.NewWriter(to)
	archive := tar.NewWriter(zipped)
	for _, p := range parts {
		if p.err != nil {
			continue
		}
		data := redact(p.data)
		header := tar.Header{Name: "curve-nbd-support/" + p.name, Mode: 0o600, Size: int64(len(data)), ModTime: time.Now().Truncate(time.Second)}
		if err := archive.WriteHeader(&header); err != nil {
			return err
		}
		if _, err := archive.Write(data); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), zipped.Close())
}

// redact removes tokens, and the credentials in URLs.
func redact(data []byte) []byte {
	data = regexp.MustCompile(regexp.QuoteMeta(pki.TokenPrefix)+`[\w-]{20,}`).ReplaceAll(data, []byte(redacted))
	return regexp.MustCompile(`://[^\s"/:@]+:[^\s"@]+@`).ReplaceAll(data, []byte("://"+redacted+"@"))
}

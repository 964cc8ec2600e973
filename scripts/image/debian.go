package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// unused matches what nothing in a container reads. The licences stay.
var unused = []string{
	"usr/share/locale", "usr/share/man", "usr/share/info", "usr/share/doc/*/*.gz", "usr/share/bash-completion", "usr/lib/*/gconv",
}

// unpackDebian unpacks packages and all that they depend on, from this machine's apt sources. Their scripts do not run.
func unpackDebian(work, root string, packages []string) error {
	// apt takes this for all that is installed. Only xfs_scrub_all would need Python, and only the scripts debconf.
	var installed string
	for _, name := range []string{"python3", "debconf"} {
		installed += "Package: " + name + "\nStatus: install ok installed\nVersion: 99\nArchitecture: all\nMulti-Arch: allowed\n\n"
	}
	if err := writeFile(work, "status", []byte(installed), 0o644); err != nil {
		return err
	}
	if _, err := run(work, "apt-get", append([]string{
		"install", "--download-only", "--no-install-recommends", "-qqy", "-o", "Debug::NoLocking=1", "-o", "Dir::State::status=" + work + "/status",
		"-o", "Dir::Cache=" + work, "-o", "Dir::Cache::archives=" + work, "-o", "Dir::State::extended_states=" + work + "/states",
	}, packages...)...); err != nil {
		return fmt.Errorf("this needs Debian, and its package lists from `apt-get update`: %w", err)
	}
	var status []byte
	for _, deb := range matches(work, "*.deb") {
		fields, fieldsErr := run(work, "dpkg-deb", "--field", deb)
		if _, err := run(work, "dpkg-deb", "--extract", deb, root); err != nil || fieldsErr != nil {
			return errors.Join(err, fieldsErr)
		}
		status = fmt.Appendf(status, "%sStatus: install ok installed\n\n", fields)
	}
	// Vulnerability scanners read the list of packages.
	return errors.Join(writeFile(root, "var/lib/dpkg/status", status, 0o644), configure(root))
}

// configure does what the image needs of the packages' scripts.
func configure(root string) (err error) {
	for _, path := range matches(root, unused...) {
		err = errors.Join(err, os.RemoveAll(path))
	}
	var authorities []byte
	for _, path := range matches(root, "usr/share/ca-certificates/mozilla/*.crt") {
		pem, readErr := os.ReadFile(path)
		authorities, err = append(authorities, pem...), errors.Join(err, readErr)
	}
	return errors.Join(err,
		writeFile(root, "etc/ssl/certs/ca-certificates.crt", authorities, 0o644),
		writeFile(root, "etc/passwd", []byte("root:x:0:0::/root:/bin/sh\ncurve-nbd:x:65532:65532::/tmp:/bin/sh\n"), 0o644),
		writeFile(root, "etc/group", []byte("root:x:0:\ndisk:x:6:\ncurve-nbd:x:65532:\n"), 0o644),
		os.Symlink("../proc/self/mounts", filepath.Join(root, "etc/mtab")))
}

func matches(dir string, patterns ...string) (all []string) {
	for _, pattern := range patterns {
		found, _ := filepath.Glob(filepath.Join(dir, pattern)) // the patterns are valid
		all = append(all, found...)
	}
	return all
}

func writeFile(root, name string, data []byte, mode os.FileMode) error {
	path := filepath.Join(root, name)
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, data, mode))
}

func run(dir, program string, args ...string) ([]byte, error) {
	var stderr strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Stderr = dir, &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s%s", program, err, out, stderr.String())
	}
	return out, nil
}

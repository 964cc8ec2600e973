package main

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestCurvesFlags(t *testing.T) {
	for line, want := range map[string]string{
		"-v":                                     "version",
		"--read_only --try_netlink map v":        "map --read-only --try-netlink -- v",
		"map v --nebd_conf=/a_b --nbds-max 4":    "map --nebd-conf=/a_b --nbds_max=4 -- v",
		"unmap --retry-times 3 --sleep_ms 100 v": "unmap --retry_times=3 --sleep_ms=100 -- v",
		"map v --timeout 7200":                   "map --reattach-timeout=2h0m0s -- v",
		"map v --timeout 10":                     "map --timeout=5s --reattach-timeout=10s -- v",
		"map v --timeout 0":                      "map -- v",
		"map v --timeout 7200s":                  "map --timeout=7200s -- v",
	} {
		got, err := tidyArgv(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd "+line))
		if err != nil || strings.Join(got[1:], " ") != want {
			t.Errorf("%s: %q, %v; want %s", line, got, err, want)
		}
	}
	if _, err := tidyArgv(newApp(io.Discard, io.Discard), strings.Fields("curve-nbd map v --timeout 9 --reattach-timeout 1h")); !errors.Is(err, errUsage) {
		t.Errorf("two times until IO fails: %v", err)
	}
}

func TestImageNamesHaveUserAndCluster(t *testing.T) {
	for text, want := range map[string]imageName{
		"cbd:p//d/a_b_alice_":       {pool: "p", volume: "d/a_b", user: "alice"},
		"cbd:p//a:b @+_u_:/etc/c_":  {pool: "p", volume: "a:b @+", user: "u", conf: "/etc/c_"},
		"not-cbd:p//a_u_:/etc/conf": {volume: "not-cbd:p//a_u_:/etc/conf"},
	} {
		if got, err := parseImage(text); err != nil || got != want || got.String() != text {
			t.Errorf("%s: %#v, %v", text, got, err)
		}
	}
}

func TestTabKeepsAnyName(t *testing.T) {
	for _, image := range []string{"a b", "a\n+ /dev/nbd1 b defaults", `a\x20b`, "cbd:p//a\t\x1b\u00a0#_u_:/my conf"} {
		text := (&curvetab{lines: []tabLine{{device: "/dev/nbd0", image: image, options: "defaults"}}}).String()
		tab, err := parseTab(text)
		if err != nil || len(tab.lines) != 1 || tab.lines[0].image != image || plainLines(text) != text {
			t.Errorf("%q is written as %q, and read as %+v, %v", image, text, tab, err)
		}
	}
}

func TestTabAsCurveWritesIt(t *testing.T) {
	tab, err := parseTab("+\t/dev/nbd0\tcbd:pool//a b_u_\ttry-netlink,timeout=7200\t/mnt\t-t ext4 -o noatime\n")
	if err != nil {
		t.Fatal(err)
	}
	e := tab.entries()[0]
	if req, err := e.request(true); err != nil || req.Volume != "a b" || req.TimeoutNs != 0 || req.ReattachTimeoutNs != int64(2*time.Hour) {
		t.Errorf("on CurveBS: %v, %v", req, err)
	}
	if req, err := e.request(false); err != nil || req.TimeoutNs != int64(2*time.Hour) || req.ReattachTimeoutNs != 0 {
		t.Errorf("on our own store: %v, %v", req, err)
	}
	tab.put(tabLine{device: "/dev/nbd3", image: e.image, options: "defaults"}, true)
	if got := tab.entries(); len(got) != 1 || got[0].device != "/dev/nbd3" || got[0].behind != e.behind {
		t.Errorf("a volume that is mapped again must have one line, with its mount point: %+v", got)
	}
}

func TestMountColumn(t *testing.T) {
	for behind, want := range map[string][]string{
		"": nil, "# note": nil, "none": nil,
		`/my\x20disk # note`:      {"DEV", "/my disk"},
		"/mnt rw,noatime":         {"-o", "rw,noatime", "DEV", "/mnt"},
		"/mnt -t ext4 -o noatime": {"-t", "ext4", "-o", "noatime", "DEV", "/mnt"},
	} {
		if got := (tabLine{behind: behind}).mountArguments("DEV"); !slices.Equal(got, want) {
			t.Errorf("%q: mount %q, want %q", behind, got, want)
		}
	}
}

package main

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/nbd/device"
)

// curvetab is the table of what is mapped at boot, in the format of Curve's:
//
//   - /dev/nbd0	cbd:pool//pg-data_user_	read-only,timeout=5s	[mount point	mount options]
//   - /dev/nbd0
//
// A "-" cancels the "+" lines of its device before it. The table is read as a log and
// written without the lines that were cancelled. Fields are separated by white space, and
// what a line has beyond the fourth is kept. A name has \xNN for white space and backslashes.
type curvetab struct{ lines []tabLine }

// tabLine is an entry, or, with a text, a comment or an empty line.
type tabLine struct {
	text            string
	device, image   string
	options, behind string
}

// maxTabBytes is far more than a table of a thousand devices takes.
const maxTabBytes = 1 << 20

// defaultTab is where Curve's own curve-nbd has it.
const defaultTab = "/etc/curve/curvetab"

// readTab reads a table; one that is missing is empty.
func readTab(path string) (*curvetab, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return &curvetab{}, nil
	}
	if err != nil {
		return nil, err
	}
	if info.Size() > maxTabBytes {
		return nil, fmt.Errorf("%w: %s has %d bytes, at most %d", backend.ErrInvalid, path, info.Size(), maxTabBytes)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	t, err := parseTab(string(b))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return t, nil
}

func parseTab(text string) (*curvetab, error) {
	t := &curvetab{}
	for i, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		fields := tabFields(line)
		switch {
		case len(fields) == 0 || strings.HasPrefix(fields[0], "#"):
			if text != "" {
				t.lines = append(t.lines, tabLine{text: line})
			}
		case fields[0] == "-" && len(fields) >= 2:
			t.remove(func(e tabLine) bool { return e.device == fields[1] })
		case fields[0] == "+" && len(fields) >= 4:
			t.lines = append(t.lines, tabLine{
				device: fields[1], image: unescape(fields[2]), options: fields[3], behind: strings.Join(fields[4:], "\t"),
			})
		default:
			return nil, fmt.Errorf("%w: line %d: %q: write it as + DEVICE VOLUME OPTIONS", backend.ErrInvalid, i+1, line)
		}
	}
	return t, nil
}

func endsField(r rune) bool { return r == '\\' || unicode.IsSpace(r) || !unicode.IsGraphic(r) }

// tabFields splits a line. Curve's tool puts tabs between fields, and writes a name with spaces as it is.
func tabFields(line string) []string {
	fields, columns := strings.Fields(line), strings.Split(line, "\t")
	if len(columns) < 4 || len(fields) < 4 || columns[0] != fields[0] || columns[1] != fields[1] {
		return fields
	}
	if _, cut := parseImage(fields[2]); cut != nil {
		if name, _ := parseImage(columns[2]); name.isCurves() {
			return append(columns[:3:3], strings.Fields(strings.Join(columns[3:], " "))...)
		}
	}
	return fields
}

// put replaces the entries of a device and, if only is set, all of its volume. The volume keeps its mount point.
func (t *curvetab) put(entry tabLine, only bool) {
	t.remove(func(e tabLine) bool {
		goes := e.device == entry.device || only && e.image == entry.image
		if goes && e.image == entry.image {
			entry.behind = cmp.Or(e.behind, entry.behind)
		}
		return goes
	})
	t.lines = append(t.lines, entry)
}

func (t *curvetab) remove(which func(tabLine) bool) {
	var kept []tabLine
	for _, l := range t.lines {
		if l.image == "" || !which(l) {
			kept = append(kept, l)
		}
	}
	t.lines = kept
}

func (t *curvetab) entries() (list []tabLine) {
	for _, l := range t.lines {
		if l.image != "" {
			list = append(list, l)
		}
	}
	return list
}

func (t *curvetab) String() string {
	var b bytes.Buffer
	for _, l := range t.lines {
		switch {
		case l.image == "":
			b.WriteString(l.text)
		default:
			fmt.Fprintf(&b, "+\t%s\t%s\t%s", l.device, escape(l.image, endsField), l.options)
			if l.behind != "" {
				b.WriteString("\t" + l.behind)
			}
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// editTab changes a table. A lock keeps other curve-nbd commands out, and a crash leaves
// the old table or the new one.
func editTab(path string, edit func(*curvetab)) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR|unix.O_CLOEXEC, 0o644)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", path, err)
	}
	t, err := readTab(path)
	if err != nil {
		return err
	}
	before := t.String()
	if edit(t); t.String() == before {
		return nil
	}
	return renameio.WriteFile(path, []byte(t.String()), 0o644)
}

// request is the request that maps an entry. With asCurve, a timeout without a unit has Curve's meaning.
func (e tabLine) request(asCurve bool) (*controlpb.MapVolumeRequest, error) {
	image, err := parseImage(e.image)
	if err != nil {
		return nil, err
	}
	req := &controlpb.MapVolumeRequest{Volume: image.volume, Device: e.device}
	if image.isCurves() {
		req.Image = e.image
	}
	for _, option := range strings.Split(e.options, ",") {
		name, value, _ := strings.Cut(option, "=")
		switch name = strings.ReplaceAll(name, "_", "-"); name {
		case "defaults", "try-netlink", "nebd-conf": // the last two mean nothing here
		case "read-only":
			req.ReadOnly = true
		case "no-exclusive":
			req.Shared = true
		case "try-ioctl":
			req.TryIoctl = true
		case "device":
			req.Device = value
		case "nbds-max":
			req.NbdsMax = value
		case "max-part":
			req.MaxPart = value
		case "block-size":
			req.BlockBytes, err = strconv.ParseInt(value, 10, 32)
		case "connections":
			var n int64
			n, err = strconv.ParseInt(value, 10, 32)
			req.Connections = int32(n)
		case "timeout":
			req.TimeoutNs, err = tabDuration(value)
			if seconds, hasUnit := strconv.ParseUint(value, 10, 31); asCurve && hasUnit == nil {
				resend, fail := curveTimeouts(int64(seconds))
				req.TimeoutNs, req.ReattachTimeoutNs = int64(resend), cmp.Or(req.ReattachTimeoutNs, int64(fail))
			}
		case "reattach-timeout":
			req.ReattachTimeoutNs, err = tabDuration(value)
		default:
			err = errors.New("there is no such option")
		}
		if err != nil {
			return nil, fmt.Errorf("%w: option %q of %s: %w", backend.ErrInvalid, option, e.image, err)
		}
	}
	return req, nil
}

// tabDuration reads a duration, or Curve's number of seconds, as nanoseconds.
func tabDuration(text string) (int64, error) {
	if n, err := strconv.ParseInt(text, 10, 32); err == nil {
		return n * int64(time.Second), nil
	}
	d, err := time.ParseDuration(text)
	return int64(d), err
}

// lineOf is the entry that maps the device again, with the options it was asked for.
func lineOf(d *controlpb.Device, asked *controlpb.MapVolumeRequest) tabLine {
	options := mapOptions(api.DeviceOf(d))
	if asked.BlockBytes == device.DefaultBlockSize { // which options leaves out
		options += fmt.Sprintf(",block-size=%d", device.DefaultBlockSize)
	}
	if asked.Shared {
		options += ",no-exclusive"
	}
	if asked.TryIoctl {
		options += ",try-ioctl"
	}
	return tabLine{device: d.Path, image: imageName{volume: d.Volume}.String(), options: strings.TrimPrefix(options, "defaults,")}
}

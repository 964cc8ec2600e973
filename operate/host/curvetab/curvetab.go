// Package curvetab reads and writes the table of the devices that are mapped at boot, in Curve's format:
//
//	SIGN  DEVICE     VOLUME                   OPTIONS               [MOUNTPOINT OPTIONS]
//	+     /dev/nbd0  cbd:pool//pg-data_user_  read-only,timeout=5s
//	-     /dev/nbd0
//
// The device is only preferred, and may be "any". A "-" cancels the earlier "+" lines of its device or, with
// "any", those of the volume that it names. The table is read as a log and written without the lines that were cancelled.
// Fields are separated by white space, and what a line has beyond the fourth is kept. A name has \xNN for white space and backslashes.
package curvetab

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/google/renameio/v2"
	"golang.org/x/sys/unix"

	"github.com/opencurve/curve-nbd/backend"
	"github.com/opencurve/curve-nbd/gateway/api"
	"github.com/opencurve/curve-nbd/gateway/control/controlpb"
	"github.com/opencurve/curve-nbd/internal/text/plain"
	"github.com/opencurve/curve-nbd/internal/text/textfile"
	"github.com/opencurve/curve-nbd/nbd/device"
)

// Table is the table of the devices that are mapped at boot.
type Table struct {
	lines []Entry
	// BadLines names the lines that were not understood, or is nil. They map nothing, and stay in the file.
	BadLines error
}

// Entry is a line that maps a device. Comments and empty lines are entries with only a text.
type Entry struct {
	text            string
	Device, Image   string
	options, behind string
}

// maxTabBytes is far more than a table of a thousand devices takes.
const maxTabBytes = 1 << 20

// DefaultPath is where Curve's own curve-nbd has it.
const DefaultPath = "/etc/curve/curvetab"

// Read reads a table; one that is missing is empty.
func Read(path string) (*Table, error) {
	text, err := textfile.Read(path, maxTabBytes)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	t, err := parseTab(text)
	if err != nil {
		t.BadLines = fmt.Errorf("%s: %w", path, err)
	}
	return t, nil
}

// maxReported bounds the bad lines that an error names.
const maxReported = 10

// parseTab always returns a table. The error names the bad lines, which the table keeps like comments.
func parseTab(text string) (*Table, error) {
	var bad []error
	// The lines of a device, or of a volume, do not count before these indexes.
	ofDevice, ofVolume := map[string]int{}, map[string]int{}
	t := &Table{}
	for i, line := range strings.Split(strings.TrimSuffix(text, "\n"), "\n") {
		fields := tabFields(line)
		for n, field := range fields[:min(len(fields), 4)] {
			if bare := strings.Trim(field, `"'`); bare != "" && len(bare) == len(field)-2 && field[0] == field[len(field)-1] {
				fields[n] = bare
			}
		}
		switch {
		case len(fields) == 0 || strings.HasPrefix(fields[0], "#"):
			if text != "" {
				t.lines = append(t.lines, Entry{text: line})
			}
		case fields[0] == "-" && len(fields) >= 2 && fields[1] != AnyDevice:
			ofDevice[fields[1]] = len(t.lines)
		case fields[0] == "-" && len(fields) >= 3 && fields[2][0] != '#':
			ofVolume[plain.Unescape(fields[2])] = len(t.lines)
		case fields[0] == "+" && len(fields) >= 3 && fields[2][0] != '#':
			if len(fields) == 3 || fields[3][0] == '#' || fields[3][0] == '/' {
				fields = slices.Insert(fields, 3, "defaults")
			}
			t.lines = append(t.lines, Entry{
				Device: fields[1], Image: plain.Unescape(fields[2]), options: fields[3], behind: lastFields(line, fields[4:]),
			})
		default:
			t.lines = append(t.lines, Entry{text: line})
			if len(bad) < maxReported {
				bad = append(bad, fmt.Errorf("%w: line %d: %.200q is skipped: write it as + DEVICE VOLUME OPTIONS, - DEVICE, or - any VOLUME", backend.ErrInvalid, i+1, line))
			}
		}
	}
	all := t.lines
	t.lines = nil
	for i, e := range all {
		if e.Image == "" || i >= max(ofDevice[e.Device], ofVolume[e.Image]) {
			t.lines = append(t.lines, e)
		}
	}
	return t, errors.Join(bad...)
}

// lastFields returns the end of a line that has these fields, with its spaces.
func lastFields(line string, fields []string) string {
	start := len(line)
	for _, field := range slices.Backward(fields) {
		start = strings.LastIndex(line[:start], field)
	}
	if start > 0 && len(fields) > 0 && strings.ContainsAny(line[start-1:start], `"'`) {
		start--
	}
	return strings.TrimSpace(line[start:])
}

func endsField(r rune) bool {
	return strings.ContainsRune(`\"'#`, r) || unicode.IsSpace(r) || !unicode.IsGraphic(r)
}

// tabFields splits a line. Curve's tool puts tabs between fields, and writes a name with spaces as it is.
func tabFields(line string) []string {
	fields, columns := strings.Fields(line), strings.Split(line, "\t")
	if len(columns) < 4 || len(fields) < 4 || columns[0] != fields[0] || columns[1] != fields[1] {
		return fields
	}
	if _, cut := ParseImage(fields[2]); cut != nil {
		if name, _ := ParseImage(columns[2]); name.IsCurves() {
			return append(columns[:3:3], strings.Fields(strings.Join(columns[3:], " "))...)
		}
	}
	return fields
}

// AnyDevice is the device of a line that needs no particular number.
const AnyDevice = "any"

// Put adds an entry. It replaces the entries that the function replaces selects, and keeps their position and mount
// point. The entry gets AnyDevice if another line has its device, or if a replaced line had AnyDevice.
func (t *Table) Put(entry Entry, replaces func(Entry) bool) {
	var kept []Entry
	at := -1
	for _, e := range t.lines {
		if e.Image != "" && replaces(e) {
			at, entry.behind = len(kept), cmp.Or(e.behind, entry.behind)
			if e.Device == AnyDevice {
				entry.Device = AnyDevice
			}
		} else {
			kept = append(kept, e)
			if e.Device == entry.Device {
				entry.Device = AnyDevice
			}
		}
	}
	if at < 0 {
		at = len(kept)
	}
	t.lines = slices.Insert(kept, at, entry)
}

// Remove removes the entries that which selects.
func (t *Table) Remove(which func(Entry) bool) {
	var kept []Entry
	for _, l := range t.lines {
		if l.Image == "" || !which(l) {
			kept = append(kept, l)
		}
	}
	t.lines = kept
}

// Entries returns the lines that map a device.
func (t *Table) Entries() (list []Entry) {
	for _, l := range t.lines {
		if l.Image != "" {
			list = append(list, l)
		}
	}
	return list
}

func (t *Table) String() string {
	var b bytes.Buffer
	for _, l := range t.lines {
		switch {
		case l.Image == "":
			b.WriteString(l.text)
		default:
			fmt.Fprintf(&b, "+\t%s\t%s\t%s", l.Device, plain.Escape(l.Image, endsField), l.options)
			if l.behind != "" {
				b.WriteString("\t" + l.behind)
			}
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// Edit changes a table. A lock keeps other curve-nbd commands out, and a crash leaves
// the old table or the new one.
func Edit(path string, edit func(*Table)) error {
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
	t, err := Read(path)
	if err != nil {
		return err
	}
	if t.BadLines != nil && len(t.Entries()) == 0 { // it may be another file altogether
		return t.BadLines
	}
	before := t.String()
	edit(t)
	if t.String() == before {
		return nil
	}
	return renameio.WriteFile(path, []byte(t.String()), 0o644)
}

// Request is the request that maps an entry. With asCurve, a timeout without a unit has Curve's meaning.
func (e Entry) Request(asCurve bool) (*controlpb.MapVolumeRequest, error) {
	image, err := ParseImage(e.Image)
	if err != nil {
		return nil, err
	}
	if e.behind != "" && (strings.HasSuffix(e.options, ",") || e.behind[0] == ',') { // read-only must not get lost
		return nil, fmt.Errorf("%w: the options of %s have a space beside a comma: remove it", backend.ErrInvalid, e.Image)
	}
	req := &controlpb.MapVolumeRequest{Volume: image.Volume, OrAny: true}
	if e.Device != AnyDevice {
		req.Device = e.Device
	}
	if image.IsCurves() {
		req.Image = e.Image
	}
	for _, option := range strings.Split(e.options, ",") {
		name, value, _ := strings.Cut(option, "=")
		name = strings.ReplaceAll(name, "_", "-")
		switch name {
		case "", "rw", "defaults", "try-netlink", "nebd-conf": // the last two mean nothing here
		case "read-only", "readonly", "ro":
			req.ReadOnly = true
		case "no-exclusive":
			req.Shared = true
		case "standby":
			req.Standby = true
		case "guest":
			req.Guest = true
		case "try-ioctl":
			req.TryIoctl = true
		case "device":
			req.Device, req.OrAny = value, false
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
				resend, fail := CurveTimeouts(int64(seconds))
				req.TimeoutNs, req.ReattachTimeoutNs = int64(resend), cmp.Or(req.ReattachTimeoutNs, int64(fail))
			}
		case "reattach-timeout":
			req.ReattachTimeoutNs, err = tabDuration(value)
		default:
			err = errors.New("there is no such option: use defaults, or read-only, no-exclusive, guest, standby, connections=N, block-size=N, timeout=D and reattach-timeout=D with commas and no spaces")
		}
		if err != nil {
			return nil, fmt.Errorf("%w: option %q of %s: %w", backend.ErrInvalid, option, e.Image, err)
		}
	}
	return req, nil
}

// tabDuration reads a duration, or Curve's number of seconds, as nanoseconds.
func tabDuration(text string) (int64, error) {
	if n, err := strconv.ParseInt(text, 10, 32); err == nil {
		return n * int64(time.Second), nil
	}
	d, err := plain.ParseDuration(text)
	return int64(d), err
}

// EntryOf is the entry that maps the device again, with the options it was asked for.
func EntryOf(d *controlpb.Device, asked *controlpb.MapVolumeRequest) Entry {
	mapped := api.DeviceOf(d)
	mapped.Guest, mapped.NoExclusive = asked.Guest, asked.Shared
	options := Options(mapped)
	if asked.BlockBytes == device.DefaultBlockSize { // which options leaves out
		options += fmt.Sprintf(",block-size=%d", device.DefaultBlockSize)
	}
	if asked.TryIoctl {
		options += ",try-ioctl"
	}
	return Entry{Device: d.Path, Image: Image{Volume: d.Volume}.String(), options: strings.TrimPrefix(options, "defaults,")}
}

// Options lists the settings of a device that differ from map's defaults, spelled as its flags.
func Options(d api.Device) string {
	var list []string
	if d.ReadOnly {
		list = append(list, "read-only")
	}
	if d.NoExclusive {
		list = append(list, "no-exclusive")
	}
	if d.Standby {
		list = append(list, "standby")
	} else if d.Guest {
		list = append(list, "guest")
	}
	if d.BlockBytes != device.DefaultBlockSize {
		list = append(list, fmt.Sprintf("block-size=%d", d.BlockBytes))
	}
	if d.Connections != device.DefaultConnections {
		list = append(list, fmt.Sprintf("connections=%d", d.Connections))
	}
	if d.TimeoutSeconds != device.DefaultTimeout(d.Connections).Seconds() {
		list = append(list, "timeout="+strconv.FormatFloat(d.TimeoutSeconds, 'f', -1, 64)+"s")
	}
	if d.ReattachSeconds != device.DefaultReattach.Seconds() {
		list = append(list, "reattach-timeout="+strconv.FormatFloat(d.ReattachSeconds, 'f', -1, 64)+"s")
	}
	if len(list) == 0 {
		return "defaults"
	}
	return strings.Join(list, ",")
}

// CurveTimeouts returns the timeouts of a device for Curve's timeout; 0 is the default of each.
func CurveTimeouts(seconds int64) (resend, fail time.Duration) {
	fail = min(time.Duration(seconds)*time.Second, device.MaxReattach)
	if fail < device.DefaultTimeout(device.MaxConnections) { // requests must be sent again before they fail
		resend = min(fail, device.DefaultTimeout(1))
	}
	return resend, fail
}

// Rename gives each entry the image that rename returns for it, and reports whether any has changed.
func (t *Table) Rename(rename func(image string) string) (changed bool) {
	for i, e := range t.lines {
		if e.Image != "" {
			t.lines[i].Image = rename(e.Image)
			changed = changed || t.lines[i] != e
		}
	}
	return changed
}

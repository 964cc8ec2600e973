package cmdline

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// Every value passes readValue before cli sees it, whether it comes from a flag, a variable or the file. The type of
// the flag and the placeholder in its help choose the parser.

// maxAddresses bounds the addresses in one value.
const maxAddresses = 64

// largeSizes are the sizes that hardly anybody gives in bytes.
var largeSizes = []string{"size", "bps", "bps-burst", "reserve", "max-inflight-bytes"}

// readValue returns a value in the form that cli and the commands take. where names its origin in messages.
func readValue(app *cli.App, f cli.Flag, where, text string) (string, error) {
	value, doubt, err := parseValue(f, text)
	if err != nil {
		return "", plain.UsageErrorf("%s: invalid value %.80q: %v", where, text, err)
	}
	if doubt != "" {
		warn(app, "%s: %.80q %s", where, text, doubt)
	}
	return value, nil
}

func warn(app *cli.App, format string, args ...any) {
	fmt.Fprintln(app.ErrWriter, "warning:", plain.Message(fmt.Sprintf(format, args...)))
}

func parseValue(f cli.Flag, text string) (value, doubt string, err error) {
	switch f.(type) {
	case *cli.DurationFlag:
		d, err := plain.ParseDuration(text)
		return d.String(), "", err
	case *cli.BoolFlag:
		on, err := plain.ParseSwitch(text)
		return strconv.FormatBool(on), "", err
	case *cli.IntFlag, *cli.Int64Flag:
		n, doubt, err := plain.ParseCount(text)
		return fmt.Sprint(n), doubt, err
	case *cli.UintFlag, *cli.Uint64Flag:
		n, doubt, err := plain.ParseCount(text)
		if n < 0 {
			err = errors.New("give 0 or more")
		}
		return fmt.Sprint(n), doubt, err
	}
	switch name, kind := f.Names()[0], kindOf(f); {
	case name == "token": // no warning may repeat it
		value, _, err = plain.ParsePath(text)
		return value, "", err
	case strings.IndexAny(text, "“‘„") == 0:
		return text, `has typographic quotes, which count as part of the value: use " or none`, nil
	case strings.HasSuffix(text, "\r"):
		return text, "ends with a carriage return, which counts as part of the value: save the script without CRLF", nil
	case strings.Contains(kind, "|") && slices.Contains(strings.Split(kind, "|"), strings.ToLower(text)):
		return strings.ToLower(text), "", nil
	case name == "http-listen" && text == "off": // as its help calls the default
		return "", "", nil
	case isPath(f):
		return plain.ParsePath(text)
	case kind == "unix:PATH":
		return parseSocket(text)
	case name == "nbd-listen":
		return eachAddress(text, parseSocket)
	case kind == "HOST:PORT" || kind == "ADDR":
		return eachAddress(text, func(a string) (string, string, error) { return plain.HostPort(a), "", nil })
	case slices.Contains(largeSizes, name):
		if name == "bps" {
			text = strings.TrimSuffix(text, "/s")
		}
		return text, plain.SizeDoubt(text), nil
	}
	return text, "", nil
}

// kindOf returns the placeholder in the help of a flag.
func kindOf(f cli.Flag) string {
	if doc, ok := f.(cli.DocGenerationFlag); ok {
		if parts := strings.Split(doc.GetUsage(), "`"); len(parts) > 2 {
			return parts[1]
		}
	}
	return ""
}

func isPath(f cli.Flag) bool { return slices.Contains([]string{"DIR", "FILE", "PLACE"}, kindOf(f)) }

func parseSocket(text string) (value, doubt string, err error) {
	value = plain.Socket(text)
	if path, ok := strings.CutPrefix(value, "unix:"); ok {
		path, doubt, err = plain.ParsePath(path)
		value = "unix:" + path
	}
	return value, doubt, err
}

func eachAddress(text string, parse func(string) (string, string, error)) (value, doubts string, err error) {
	list := strings.Split(text, ",")
	if len(list) > maxAddresses {
		return "", "", fmt.Errorf("give at most %d addresses", maxAddresses)
	}
	for i, address := range list {
		var doubt string
		if list[i], doubt, err = parse(strings.TrimSpace(address)); err != nil {
			return "", "", err
		}
		doubts += doubt
	}
	return strings.Join(list, ","), doubts, nil
}

// tidyEnvironment rewrites the variables of a command, because cli reads them by itself.
func tidyEnvironment(app *cli.App, flags []cli.Flag) error {
	for _, f := range flags {
		if !IsSetting(f) {
			continue
		}
		variable := Env(f.Names()[0])[0]
		if text := os.Getenv(variable); text != "" {
			value, err := readValue(app, f, variable, text)
			if err == nil && value != text {
				err = os.Setenv(variable, value)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

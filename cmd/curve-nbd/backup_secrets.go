package main

import (
	"cmp"
	"encoding/csv"
	"regexp"
	"strings"

	"github.com/opencurve/curve-nbd/internal/text/plain"
)

// The variables that describe access to S3.
const (
	awsAccessKey    = "AWS_ACCESS_KEY_ID"
	awsSecretKey    = "AWS_SECRET_ACCESS_KEY"
	awsSessionToken = "AWS_SESSION_TOKEN"
	awsS3Endpoint   = "AWS_ENDPOINT_URL_S3"
	awsEndpoint     = "AWS_ENDPOINT_URL"
	awsRegion       = "AWS_REGION"
	awsOtherRegion  = "AWS_DEFAULT_REGION"
)

// secretNames maps the names that --secret-file may set, in upper case, to their variables. The
// short ones are those of ~/.aws/config.
var secretNames = map[string]string{
	awsAccessKey: awsAccessKey, awsSecretKey: awsSecretKey, awsSessionToken: awsSessionToken,
	awsS3Endpoint: awsS3Endpoint, awsEndpoint: awsEndpoint, "ENDPOINT_URL": awsEndpoint,
	awsRegion: awsRegion, awsOtherRegion: awsOtherRegion, "REGION": awsRegion,
}

// secretFile is what --secret-file says. Messages name its lines by number only: any part of a
// line may be a secret.
type secretFile struct {
	values map[string]string // by variable
	// unused are the lines with something that has no effect.
	unused []int
	// literal are the lines with a value that is empty, or that a shell would expand or continue.
	literal []int
	// serverLine is the first of those that seems to name a server, or 0.
	serverLine int
}

func endpointOf(get func(string) string) string { return cmp.Or(get(awsS3Endpoint), get(awsEndpoint)) }

func regionOf(get func(string) string) string { return cmp.Or(get(awsRegion), get(awsOtherRegion)) }

func (f secretFile) get(variable string) string { return f.values[variable] }

// onlyProfile empties the lines of all other profiles, so that the rest keep their numbers.
func onlyProfile(text, name string) (string, error) {
	header := regexp.MustCompile(`^\s*\[\s*(?:profile\s+)?(.*?)\s*\]`)
	lines, inside, found := strings.Split(text, "\n"), false, false
	for i, line := range lines {
		m := header.FindStringSubmatch(line)
		if m != nil {
			inside = m[1] == name
		}
		found = found || inside
		if !inside || m != nil {
			lines[i] = ""
		}
	}
	if !found {
		return "", plain.UsageErrorf("--secret-file has no profile %q: check --profile, or leave it out", name)
	}
	return strings.Join(lines, "\n"), nil
}

// consoleKeys reads the table with one access key that Amazon's console offers for download. It returns nil for all else.
func consoleKeys(text string) map[string]string {
	for _, separator := range ",;\t" {
		table := csv.NewReader(strings.NewReader(text))
		table.Comma = separator
		rows, _ := table.ReadAll()
		if len(rows) != 2 {
			continue
		}
		cells := map[string]string{}
		for i, title := range rows[0] {
			cells[strings.ToLower(strings.TrimSpace(title))] = strings.TrimSpace(rows[1][i])
		}
		if id, secret := cells["access key id"], cells["secret access key"]; id != "" && secret != "" {
			return map[string]string{awsAccessKey: id, awsSecretKey: secret}
		}
	}
	return nil
}

// parseCredentials reads variables as sh, cmd.exe or PowerShell set them, one profile of ~/.aws/credentials, or consoleKeys.
func parseCredentials(text string) (secretFile, error) {
	if values := consoleKeys(text); values != nil {
		return secretFile{values: values}, nil
	}
	var (
		profileLine = regexp.MustCompile(`^\[[^\]]*\]\s*([#;].*)?$`)
		// The groups are the name, the value in each of three forms, and the rest of the line. A value
		// without quotes ends at a comment or at the next assignment.
		assignment  = regexp.MustCompile(`^(?i:export\s+|set\s+|\$env:)?(\w+)\s*=[\s\xa0]*(?:["“]([^"]*)["”]|['‘]([^']*)['’]|(.*?));?(\s+(?:#|(?:export\s+)?[A-Z][A-Z0-9_]*=).*|)$`)
		shellSyntax = regexp.MustCompile(`^[$"'\x60]|\$[{(]|\\$`)
		server      = regexp.MustCompile(`(?i)://|endpoint|host|url`)
	)
	f := secretFile{values: map[string]string{}}
	profile, profileInUse := 0, 0
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if profileLine.MatchString(line) {
			profile++
			continue
		}
		unused := ""
		for line != "" && line[0] != '#' && line[0] != ';' {
			m := assignment.FindStringSubmatch(line)
			if m == nil {
				unused += line
				break
			}
			variable, value := secretNames[strings.ToUpper(m[1])], m[2]+m[3]+m[4]
			old, repeated := f.values[variable]
			line = strings.TrimSpace(m[5])
			switch {
			case variable == "":
				unused += m[1] + "=" + value
			case len(f.values) > 0 && profile != profileInUse:
				return f, plain.UsageErrorf("--secret-file: line %d belongs to a second profile: choose one with --profile", i+1)
			case repeated && old != value:
				return f, plain.UsageErrorf("--secret-file: line %d sets %s again, to another value: keep one of the two", i+1, variable)
			default:
				f.values[variable], profileInUse = value, profile
				if value == "" || shellSyntax.MatchString(m[2]+m[4]) {
					f.literal = append(f.literal, i+1)
				}
			}
		}
		if unused != "" {
			f.unused = append(f.unused, i+1)
		}
		if f.serverLine == 0 && server.MatchString(unused) {
			f.serverLine = i + 1
		}
	}
	if f.get(awsAccessKey) == "" || f.get(awsSecretKey) == "" {
		return f, plain.UsageErrorf("--secret-file needs the lines %s=... and %s=...", awsAccessKey, awsSecretKey)
	}
	return f, nil
}

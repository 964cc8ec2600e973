package textfile

import (
	"regexp"
	"strings"
	"unicode"
)

// Value returns the one value of a text, such as a key or a token. It drops comments, an `export NAME=` or `NAME:` in
// front, quotes, and all white space, so that a value which a mail program has wrapped is whole again. It is not for
// passwords, in which these characters count.
func Value(text string) string {
	text = regexp.MustCompile(`(?m)(^|[ \t])#.*`).ReplaceAllString(text, "")
	text = regexp.MustCompile(`^\s*(?:export\s+)?[A-Za-z_][\w-]{0,30}\s*(?:=|:\s)`).ReplaceAllString(text, "")
	text = strings.Join(strings.FieldsFunc(text, isInvisible), "")
	return strings.Trim(text, "\"'“”‘’;,")
}

func isInvisible(r rune) bool { return unicode.IsSpace(r) || unicode.Is(unicode.Cf, r) || r == 0x1a }

// Doubt says why a password may not be what its author meant, or "". A password is used as it stands.
func Doubt(password string) string {
	switch {
	case strings.TrimFunc(password, isInvisible) != password:
		return "begins or ends with white space or an invisible character"
	case regexp.MustCompile(`^["'“‘].*["'”’]$`).MatchString(password):
		return "is in quotes"
	case regexp.MustCompile(`^(export\s+\w+|[A-Z_]{3,})=[^=]`).MatchString(password):
		return "begins with the name of a variable"
	case strings.Contains(password, " #"):
		return "ends with a comment"
	}
	return ""
}

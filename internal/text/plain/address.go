package plain

import (
	"net"
	"regexp"
	"strings"
)

// HostPort returns the HOST:PORT of tcp:HOST:PORT or of a URL without a path. Any other text stays as it is.
func HostPort(text string) string {
	for _, scheme := range []string{"tcp://", "http://", "nbd://", "iscsi://", "tcp:"} {
		if rest, ok := strings.CutPrefix(strings.TrimSuffix(text, "/"), scheme); ok && isHostPort(rest) {
			return rest
		}
	}
	return text
}

// Socket returns unix:PATH or tcp:HOST:PORT for an absolute path, a URL or HOST:PORT. Any other text stays as it is.
func Socket(text string) string {
	if path := strings.TrimPrefix(text, "unix://"); strings.HasPrefix(path, "/") {
		return "unix:" + path
	}
	if address := HostPort(text); isHostPort(address) && !strings.HasPrefix(address, "unix:") && !strings.HasPrefix(address, "tcp:") {
		return "tcp:" + address
	}
	return text
}

func isHostPort(text string) bool {
	_, port, err := net.SplitHostPort(text)
	return err == nil && port != "" && strings.Trim(port, "0123456789") == "" && !strings.Contains(text, "/")
}

// HidePasswords removes from text the passwords of the URLs among args, also where an error has only a part of the URL.
func HidePasswords(text string, args []string) string {
	for _, arg := range args {
		if m := regexp.MustCompile(`://([^/:@\[]*:)(\d*[^\d/].*|\d+)@`).FindStringSubmatch(arg); m != nil {
			text = strings.ReplaceAll(text, m[1]+m[2], m[1]+"xxxxx")
		}
	}
	return text
}

// Message is Lines for an error or a note. It hides the credentials and signatures in URLs, and shortens words that
// are longer than any path.
func Message(text string) string {
	if strings.Contains(text, "://") {
		text = regexp.MustCompile(`(://[^\s/:@\[]*):(?:\d*[^\s\d/]\S*|\d+)@`).ReplaceAllString(text, "$1:xxxxx@")
		text = regexp.MustCompile(`(?i)(https?://[^\s?"]*\?)[^\s"]*[^\s":,;)]`).ReplaceAllString(text, "$1...")
	}
	const maxPath, kept = 4096, 100
	words := strings.Split(text, " ")
	for i, word := range words {
		if len(word) > maxPath {
			words[i] = word[:kept] + "…" + word[len(word)-kept:]
		}
	}
	return Lines(strings.Join(words, " "))
}

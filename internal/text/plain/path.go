package plain

import (
	"errors"
	"os"
	"os/user"
	"strings"
)

// ParsePath expands a leading ~, ~USER or $HOME. A path that exists as it is written stays, as it may hold data.
// doubt is a warning for the user, or "".
func ParsePath(text string) (path, doubt string, err error) {
	first, _, _ := strings.Cut(text, "/")
	if !strings.HasPrefix(first, "~") && !strings.HasPrefix(first, "$") {
		return text, "", nil
	}
	if _, err := os.Lstat(text); err == nil {
		return text, "exists in the working directory, so it is not expanded: write ./ before it, or move it", nil
	}
	var owner *user.User
	if first == "~" || first == "$HOME" || first == "${HOME}" {
		if home := os.Getenv("HOME"); home != "" {
			return home + text[len(first):], "", nil
		}
		if owner, err = user.Current(); err != nil {
			return "", "", errors.New("the home directory is not known: write the whole path")
		}
	} else if first[0] == '~' {
		owner, _ = user.Lookup(first[1:])
	}
	if owner == nil {
		return text, "is taken literally: only ~, ~USER and $HOME are expanded", nil
	}
	return owner.HomeDir + text[len(first):], "", nil
}

package plain

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
)

// ParseCount reads a whole number, such as 500, 5k (5000), 1.5M or 0x10. doubt is a warning for the user, or "".
func ParseCount(text string) (n int64, doubt string, err error) {
	text = strings.TrimSpace(text)
	asInGo, goErr := strconv.ParseInt(text, 0, 64)
	if n, err = strconv.ParseInt(text, 10, 64); err == nil {
		if goErr == nil && asInGo != n {
			doubt = fmt.Sprintf("is %d: the leading zero does not make it octal", n)
		}
		return n, doubt, nil
	} else if goErr == nil {
		return asInGo, "", nil
	}
	if m := regexp.MustCompile(`^(\d{1,12}(?:\.\d{1,6})?) ?([kKM])$`).FindStringSubmatch(text); m != nil {
		if r, ok := new(big.Rat).SetString(m[1] + map[string]string{"k": "e3", "K": "e3", "M": "e6"}[m[2]]); ok && r.IsInt() {
			return r.Num().Int64(), "", nil
		}
	}
	return 0, "", errors.New("write a whole number of at most 18 digits without separators, like 5000 or 5k")
}

// ParseSwitch reads true, yes, on or 1, and their opposites.
func ParseSwitch(text string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(text)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, errors.New("write true or false")
}

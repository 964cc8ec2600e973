package plain

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

const day = 24 * time.Hour

var durationUnits = map[string]time.Duration{
	"ms": time.Millisecond, "msec": time.Millisecond,
	"s": time.Second, "sec": time.Second, "secs": time.Second, "second": time.Second, "seconds": time.Second,
	"m": time.Minute, "min": time.Minute, "mins": time.Minute, "minute": time.Minute, "minutes": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hrs": time.Hour, "hour": time.Hour, "hours": time.Hour,
	"d": day, "day": day, "days": day, "w": 7 * day, "week": 7 * day, "weeks": 7 * day,
}

var durationWords = map[string]time.Duration{"hourly": time.Hour, "daily": day, "weekly": 7 * day}

// ParseDuration reads what time.ParseDuration does, and also 7d, 1w, 30min, "1 hour 30 min" and daily.
func ParseDuration(text string) (time.Duration, error) {
	text = strings.Join(strings.Fields(text), " ")
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	} else if d, ok := durationWords[strings.ToLower(text)]; ok {
		return d, nil
	}
	const cure = "write a duration like 30s, 15min, 12h or 7d"
	term := regexp.MustCompile(`^(\d+(?:\.\d+)?) ?([A-Za-z]+|$) ?`)
	for sum := 0.0; ; {
		m := term.FindStringSubmatch(text)
		if m == nil {
			return 0, errors.New(cure)
		}
		unit, known := durationUnits[strings.ToLower(m[2])]
		switch {
		case m[2] == "":
			return 0, errors.New("the unit is missing: " + cure)
		case m[2] == "M":
			return 0, errors.New("the unit M may mean minutes or months: " + cure)
		case !known:
			return 0, fmt.Errorf("the unit %.20q is not known: %s", m[2], cure)
		}
		n, _ := strconv.ParseFloat(m[1], 64) // too large a number is infinite
		sum += n * float64(unit)
		if sum >= math.MaxInt64 {
			return 0, errors.New("give at most 292 years")
		}
		text = text[len(m[0]):]
		if text == "" {
			return time.Duration(math.Round(sum)), nil
		}
	}
}

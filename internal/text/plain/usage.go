package plain

// This file has the error for wrong input, for which the program exits with code 2.

import (
	"errors"
	"fmt"
)

// ErrUsage means that arguments, settings or a configuration are wrong, and that nothing was done.
var ErrUsage = errors.New("usage")

// UsageErrorf returns an error that wraps ErrUsage. Its text is only the message.
func UsageErrorf(format string, args ...any) error { return usageError(fmt.Sprintf(format, args...)) }

type usageError string

func (m usageError) Error() string { return string(m) }
func (m usageError) Unwrap() error { return ErrUsage }

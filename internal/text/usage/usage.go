// Package usage has the error for wrong input, for which the program exits with code 2.
package usage

import (
	"errors"
	"fmt"
)

// Err means that arguments, settings or a configuration are wrong, and that nothing was done.
var Err = errors.New("usage")

// Errorf returns an error that wraps Err. Its text is only the message.
func Errorf(format string, args ...any) error { return message(fmt.Sprintf(format, args...)) }

type message string

func (m message) Error() string { return string(m) }
func (m message) Unwrap() error { return Err }

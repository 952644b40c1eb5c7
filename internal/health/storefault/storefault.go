// Package storefault defines error codes for "unibus-membership store", so that unibusctl can react to specific failures.
// unibusctl runs that command over ssh and only gets its last line of output, so the code is embedded in the error message.
package storefault

import (
	"fmt"
	"strings"
)

// Code identifies why the command rejected a request. Codes never change.
type Code string

// The codes.
const (
	InUse      Code = "in_use"
	NotWaiting Code = "not_waiting"
)

// Errorf returns an error with this code.
func (c Code) Errorf(format string, args ...any) error {
	return fmt.Errorf("%s%w", c.prefix(), fmt.Errorf(format, args...))
}

// Matches reports whether err's text contains this code.
func (c Code) Matches(err error) bool {
	return err != nil && strings.Contains(err.Error(), c.prefix())
}

// prefix returns the text that marks an error with this code. It contains a space, so that a stream name can't imitate
// it.
func (c Code) prefix() string { return "code " + string(c) + ": " }

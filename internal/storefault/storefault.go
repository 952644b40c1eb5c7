// Package storefault defines error codes for "unibus-membership store", so that unibusctl can react to specific failures.
// unibusctl runs that command over ssh and only gets its last line of output, so the code is embedded in the error message.
package storefault

import (
	"fmt"
	"strings"
)

// Code is the reason of a refusal. Codes never change.
type Code string

// The codes.
const (
	InUse      Code = "in_use"
	NotWaiting Code = "not_waiting"
)

// level10Words has the messages of released nodes, which send no code. It must not follow a change of today's.
var level10Words = map[Code]string{
	InUse:      "still uses the damaged files",
	NotWaiting: "does not wait for another node",
}

// Errorf returns an error with this code.
func (c Code) Errorf(format string, args ...any) error {
	return fmt.Errorf("%s%w", c.prefix(), fmt.Errorf(format, args...))
}

// Matches reports whether err quotes a refusal with this code.
func (c Code) Matches(err error) bool {
	return err != nil && (strings.Contains(err.Error(), c.prefix()) || strings.Contains(err.Error(), level10Words[c]))
}

// prefix has a space inside, so that the name of a stream cannot imitate it.
func (c Code) prefix() string { return "code " + string(c) + ": " }

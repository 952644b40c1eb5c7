package userfile

import (
	"errors"
	"io/fs"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A program logs the errors of the SDK, also if a variable has the key in place of the name of its file.
func TestErrorsHaveNoSecret(t *testing.T) {
	seed := "SUA" + strings.Repeat("SECRET", 9) + "S"
	_, readErr := ReadSecret(seed)
	_, caErr := LoadRootCAs(seed)
	_, nameErr := bus.ParseHandle("AGE-SECRET-KEY-1" + strings.Repeat("SECRET", 9))
	for _, err := range []error{readErr, caErr, nameErr, bus.E(bus.Invalid, "no %s", seed)} {
		if err == nil || !strings.Contains(err.Error(), "[a secret]") || strings.Contains(strings.ToUpper(err.Error()), "SECRETSECRET") {
			t.Error(err)
		}
	}
	if !errors.Is(readErr, fs.ErrNotExist) {
		t.Errorf("%v has lost its cause", readErr)
	}
}

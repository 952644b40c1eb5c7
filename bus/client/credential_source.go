package client

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"

	"unibus.internal/bus"
)

// CredentialVariable is the environment variable that holds a Credential.
const CredentialVariable = "UNIBUS_CREDENTIAL"

// OpenCredential loads a Credential from a file or the environment. It returns nil if none is configured, in which case
// you should call OpenProfile.
//
// name can be the path of a file or pipe, or - for stdin, and defaults to $UNIBUS_PROFILE. If there is no name, it uses
// $UNIBUS_CREDENTIAL, which can contain either the credential or such a path. Setting both variables is an error,
// because they could refer to different users.
//
// A file must pass the checks of [bus.ReadSecret], and a pipe can only be read once. In the result, Profile.Name
// describes where the credential came from. All errors have the code bus.Invalid.
func OpenCredential(getenv func(string) string, name string, stdin io.Reader) (*Credential, error) {
	value := getenv(CredentialVariable)
	profile := getenv("UNIBUS_PROFILE")
	switch {
	case name != "" || value == "":
		name = cmp.Or(name, profile)
		if !isCredentialFile(name) {
			return nil, nil
		}
	case profile != "":
		return nil, bus.E(bus.Invalid, "both %s and UNIBUS_PROFILE are set, so it isn't clear which user to connect as",
			CredentialVariable).
			WithHint("unset one of them")
	case isPath(value):
		name = value
	default:
		return parseCredentialFrom(CredentialVariable, []byte(value))
	}
	text, err := readCredentialFile(name, stdin)
	defer clear(text)
	if name == "-" {
		name = "stdin"
	}
	if err != nil {
		return nil, withSource(name, err)
	}
	return parseCredentialFrom(name, text)
}

// isPath reports whether the value of CredentialVariable names a file. Error messages repeat a path, so another secret
// with a slash in it must not be taken for one.
func isPath(value string) bool {
	if !strings.ContainsAny(value, `/\`) {
		return value == "-"
	}
	_, err := os.Stat(value)
	return err == nil
}

// isCredentialFile reports whether the name of a profile is stdin, or the path of something other than a directory.
func isCredentialFile(name string) bool {
	if !strings.ContainsRune(name, '/') {
		return name == "-"
	}
	info, err := os.Stat(name)
	return err == nil && !info.IsDir()
}

func readCredentialFile(path string, stdin io.Reader) ([]byte, error) {
	const limit = 4 * maxCredentialSize // room for the text as UTF-16, with line breaks
	if path == "-" || path == "/dev/stdin" {
		return bus.ReadAll(stdin, limit)
	}
	if info, err := os.Stat(path); err != nil || info.Mode()&fs.ModeNamedPipe == 0 {
		return bus.ReadSecret(path)
	}
	return bus.ReadFile(path, limit)
}

func parseCredentialFrom(source string, text []byte) (*Credential, error) {
	c, err := ParseCredential(text)
	if err != nil {
		return nil, withSource(source, err)
	}
	c.Profile.Name = source
	return c, nil
}

// withSource makes an error name the source of a credential, and keeps its hint.
func withSource(source string, err error) error {
	e := bus.E(bus.Invalid, "%s: %w", source, err)
	if cause, ok := errors.AsType[*bus.Error](err); ok {
		e.Hint = cause.Hint
		if strings.HasPrefix(cause.Msg, source+" ") {
			e.Msg = cause.Msg
		}
	}
	return e
}

package client

import (
	"cmp"
	"errors"
	"io"
	"io/fs"
	"os"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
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
// A file must pass the checks of [userfile.ReadSecret], and a pipe can only be read once. In the result, Profile.Name
// describes where the credential came from. All errors have the code bus.Invalid.
func OpenCredential(getenv func(string) string, name string, stdin io.Reader) (*Credential, error) {
	credentialVar := getenv(CredentialVariable)
	profileVar := getenv("UNIBUS_PROFILE")

	switch {
	case name != "" || credentialVar == "": // a name was given, or only UNIBUS_PROFILE can provide one
		name = cmp.Or(name, profileVar)
		if !isCredentialFile(name) {
			return nil, nil // no name, or the name of an ordinary profile
		}
	case profileVar != "":
		return nil, bus.E(bus.Invalid, "both %s and UNIBUS_PROFILE are set, so it isn't clear which user to connect as",
			CredentialVariable).
			WithHint("unset one of them")
	case isPath(credentialVar):
		name = credentialVar
	default: // the variable contains the credential itself
		return parseCredentialFrom(CredentialVariable, []byte(credentialVar))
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

// isPath reports whether the value of CredentialVariable is "-" (stdin) or the path of an existing file. The file must
// exist because error messages quote the path, so a secret that happens to contain a slash must not be mistaken for
// one.
func isPath(value string) bool {
	if !strings.ContainsAny(value, `/\`) {
		return value == "-"
	}
	_, err := os.Stat(value)
	return err == nil
}

// isCredentialFile reports whether a profile name really refers to a credential: it is "-" (stdin), or the path of
// something other than a directory.
func isCredentialFile(name string) bool {
	if !strings.ContainsRune(name, '/') {
		return name == "-"
	}
	info, err := os.Stat(name)
	return err == nil && !info.IsDir()
}

// readCredentialFile reads a credential from stdin, a named pipe or a file. Only a file has to pass the checks for
// secret files.
func readCredentialFile(path string, stdin io.Reader) ([]byte, error) {
	const limit = 4 * maxCredentialSize // room for the text as UTF-16, with line breaks
	if path == "-" || path == "/dev/stdin" {
		return userfile.ReadAll(stdin, limit)
	}

	if info, err := os.Stat(path); err != nil || info.Mode()&fs.ModeNamedPipe == 0 {
		return userfile.ReadSecret(path)
	}
	return userfile.ReadFile(path, limit)
}

// parseCredentialFrom parses a credential, and records where it came from in the result or the error.
func parseCredentialFrom(source string, text []byte) (*Credential, error) {
	c, err := ParseCredential(text)
	if err != nil {
		return nil, withSource(source, err)
	}
	c.Profile.Name = source
	return c, nil
}

// withSource returns err as a bus.Invalid error that names where the credential came from, and keeps its hint.
func withSource(source string, err error) error {
	e := bus.E(bus.Invalid, "%s: %w", source, err)
	if cause, ok := errors.AsType[*bus.Error](err); ok {
		e.Hint = cause.Hint
		if strings.HasPrefix(cause.Msg, source+" ") { // the message already names the source
			e.Msg = cause.Msg
		}
	}
	return e
}

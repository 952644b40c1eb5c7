package cmdutil

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file lets a credential stand in for a profile. Its key and its CA stay in memory, so a command that needs them as
// files, or that stores something next to these files, must be refused or be given another path.

// inCredential is what env shows in place of the path of a key or a CA.
const inCredential = "(in memory)"

// openCredential makes a credential the profile, if the settings have one. name is the value of --profile.
func openCredential(a *App, name string) (isFound bool, err error) {
	if name == "" && isCredentialEmpty(a) {
		// A CI system gives an empty value for a secret that it withholds. Do not fall back to the
		// selected profile, which may be an admin's.
		return true, bus.E(bus.Invalid, "%s is set but empty: is the secret available to this job?", client.CredentialVariable).
			WithHint("set the variable to your credential, or run: unset %s", client.CredentialVariable)
	}
	stdin := &credentialInput{a: a}
	c, err := client.OpenCredential(a.Getenv, name, stdin)
	if stdin.reader != nil {
		a.In = spentInput{}
	}
	if c != nil {
		a.Settings.Profile = c.Profile
		a.Settings.CredentialKey = c.Identity
	}
	return c != nil || err != nil, err
}

func isCredentialEmpty(a *App) bool {
	hasOtherKey := a.Getenv("UNIBUS_PROFILE") != "" || a.Getenv("UNIBUS_IDENTITY") != ""
	return slices.Contains(a.Environ, client.CredentialVariable+"=") && !hasOtherKey
}

// credentialInput reads a credential from stdin. It refuses a terminal, which would show the key, and
// would block a shell's completion.
type credentialInput struct {
	a      *App
	reader io.Reader
}

func (i *credentialInput) Read(b []byte) (int, error) {
	if i.a.IsStdinTerminal() {
		return 0, errors.New("the input is a terminal: pipe the credential into the command instead")
	}
	if i.reader == nil {
		i.reader = i.a.Stdin()
	}
	return i.reader.Read(b)
}

// spentInput is stdin after the credential was read from it. Reading it fails, so that a command does not
// mistake it for empty input and succeed.
type spentInput struct{}

func (spentInput) Read([]byte) (int, error) {
	return 0, bus.E(bus.Invalid, "stdin was already read for the credential, so the command can't read any other input from stdin. Put "+
		"the credential in the variable %s instead",
		client.CredentialVariable)
}

// UsesCredentialKey reports whether the identity is that of a credential, and so has no file.
func (a *App) UsesCredentialKey() bool {
	return a.Settings.CredentialKey != nil && a.Settings.Identity == ""
}

func (a *App) HasIdentity() bool { return a.Settings.Identity != "" || a.UsesCredentialKey() }

// Signer returns the identity of the settings.
func (a *App) Signer() (*sig.Identity, error) {
	if a.UsesCredentialKey() {
		return a.Settings.CredentialKey, nil
	}
	return ReadSigner(a.Settings.Identity)
}

// RequireProfileFiles returns an error unless the key and the CA are in files. what names the feature that needs the files,
// and begins the error's text.
func RequireProfileFiles(a *App, what string) error {
	switch {
	case a.UsesCredentialKey():
		return &term.UsageError{Problem: what + " needs your key in a file, and a credential is never written to one", Next: "unibusctl help ci"}
	case bus.IsInlineCA(a.Settings.CA):
		return &term.UsageError{Problem: what + " needs the CA in a file: set --ca FILE", Next: "unibusctl env"}
	}
	return nil
}

// noTrustFile is the client.TrustStore of a credential without --trust. It refuses to remember anything, because a key that
// is trusted anew in each run protects against nothing.
type noTrustFile struct{}

func (noTrustFile) Update(change func(*client.Trust) error) error {
	return client.MemoryTrust().Update(func(t *client.Trust) error {
		if err := change(t); err != nil || len(t.Users)+len(t.Handles)+len(t.Rooms)+len(t.Admins) == 0 {
			return err
		}
		return bus.E(bus.Invalid, "encrypted rooms need a trust store (a file that records the keys you trust), and a credential doesn't include one").
			WithHint("set UNIBUS_TRUST or --trust to a FILE that you keep")
	})
}

// CommandEnviron returns the environment for the command of --exec, which inherits the profile or credential. A credential
// that was read from a pipe cannot be read again, so the command gets an empty credential instead. Otherwise it would
// mistake the message on its stdin for the credential.
func CommandEnviron() []string {
	environ := os.Environ()
	for i, line := range environ {
		name, value, _ := strings.Cut(line, "=")
		if (name == "UNIBUS_PROFILE" || name == client.CredentialVariable) && isReadOnce(value) {
			environ[i] = client.CredentialVariable + "="
		}
	}
	return environ
}

// isReadOnce reports whether path is stdin, another open file of this process, or a pipe.
func isReadOnce(path string) bool {
	if !strings.ContainsRune(path, '/') {
		return path == "-"
	}
	if path == "/dev/stdin" || strings.HasPrefix(path, "/dev/fd/") || strings.HasPrefix(path, "/proc/self/fd/") {
		return true
	}
	info, err := os.Stat(path)
	return err == nil && info.Mode()&fs.ModeNamedPipe != 0
}

// ExplainMissingProfile adds to the error about a missing key or CA what somebody without any profile must do.
func ExplainMissingProfile(a *App, usage *term.UsageError) *term.UsageError {
	for _, line := range a.Environ {
		if name, value, _ := strings.Cut(line, "="); name != client.CredentialVariable && bus.ContainsCredential(value) {
			return &term.UsageError{
				Problem: usage.Problem + ". " + name + " has a credential, which belongs in " + client.CredentialVariable,
				Next:    "unibusctl help ci",
			}
		}
	}
	return &term.UsageError{
		Problem: usage.Problem,
		Next:    "unibusctl join, with the line of your invite; unibusctl local up, for a cluster of your own; in CI, set " + client.CredentialVariable,
	}
}

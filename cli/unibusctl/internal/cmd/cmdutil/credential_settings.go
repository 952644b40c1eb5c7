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
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
)

// This file lets a credential (a key plus connection settings, in one string) replace a profile. Its key and CA stay in
// memory, so a command that needs them as files, or stores something next to those files, must be rejected or given
// another path.

// inCredential is what `unibusctl env` shows instead of the path of a key or CA that comes from a credential.
const inCredential = "(in memory)"

// openCredential loads the credential, if any, that --profile (whose value is name) or the environment specifies, and
// uses it as the profile. isFound reports whether a credential was specified, even if loading it failed.
func openCredential(a *App, name string) (isFound bool, err error) {
	if name == "" && isCredentialEmpty(a) {
		// A CI system gives an empty value for a secret that it withholds. Do not fall back to the
		// selected profile, which may be an admin's.
		return true, bus.E(bus.Invalid, "%s is set but empty: is the secret available to this job?", client.CredentialVariable).
			WithHint("set the variable to your credential, or run: unset %s", client.CredentialVariable)
	}

	// The credential may come from stdin. The reader opens stdin only if it is read.
	stdin := &credentialReader{a: a}
	credential, err := client.OpenCredential(a.Getenv, name, stdin)
	if stdin.reader != nil {
		a.In = consumedStdin{} // the credential was read from stdin
	}
	if credential != nil {
		a.Settings.Profile = credential.Profile
		a.Settings.CredentialKey = credential.Identity
	}
	return credential != nil || err != nil, err
}

// isCredentialEmpty reports whether the credential variable is set to "", and no other variable specifies a key.
func isCredentialEmpty(a *App) bool {
	hasOtherKey := a.Getenv("UNIBUS_PROFILE") != "" || a.Getenv("UNIBUS_IDENTITY") != ""
	return slices.Contains(a.Environ, client.CredentialVariable+"=") && !hasOtherKey
}

// credentialReader reads a credential from stdin. It rejects a terminal, because typing there would show the key, and
// reading would block shell completion.
type credentialReader struct {
	a      *App
	reader io.Reader
}

func (r *credentialReader) Read(b []byte) (int, error) {
	if r.a.IsStdinTerminal() {
		return 0, errors.New("the input is a terminal: pipe the credential into the command instead")
	}
	if r.reader == nil {
		r.reader = r.a.Stdin()
	}
	return r.reader.Read(b)
}

// consumedStdin is stdin after the credential was read from it. Reading it fails, so that a command does not
// mistake it for empty input and succeed.
type consumedStdin struct{}

func (consumedStdin) Read([]byte) (int, error) {
	return 0, bus.E(bus.Invalid, "stdin was already read for the credential, so the command can't read any other input from stdin. Put "+
		"the credential in the variable %s instead",
		client.CredentialVariable)
}

// UsesCredentialKey reports whether the user's key comes from a credential, and so is not in a file.
func (a *App) UsesCredentialKey() bool {
	return a.Settings.CredentialKey != nil && a.Settings.Identity == ""
}

func (a *App) HasIdentity() bool { return a.Settings.Identity != "" || a.UsesCredentialKey() }

// Signer returns the user's identity, from either the credential or the --identity file.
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
		return &clierr.UsageError{Problem: what + " needs your key in a file, and a credential is never written to one", Next: "unibusctl help ci"}
	case userfile.IsInlineCA(a.Settings.CA):
		return &clierr.UsageError{Problem: what + " needs the CA in a file: set --ca FILE", Next: "unibusctl env"}
	}
	return nil
}

// noTrustFile is the client.TrustStore for a credential that is used without --trust. It rejects any update that would
// store something, because a key that is trusted afresh on each run gives no protection.
type noTrustFile struct{}

// Update implements client.TrustStore for a user without a trust file. It rejects any change that would store
// something, because a key that is trusted afresh on each run gives no protection.
func (noTrustFile) Update(change func(*client.Trust) error) error {
	return client.MemoryTrust().Update(func(t *client.Trust) error {
		// Apply the change to an empty store, and accept it only if the store stays empty.
		if err := change(t); err != nil || len(t.Users)+len(t.Handles)+len(t.Rooms)+len(t.Admins) == 0 {
			return err
		}
		return bus.E(bus.Invalid, "encrypted rooms need a trust store (a file that records the keys you trust), and a credential doesn't include one").
			WithHint("set UNIBUS_TRUST or --trust to a FILE that you keep")
	})
}

// CommandEnviron returns the environment for the child process that --exec starts, which inherits the profile or
// credential. A credential that came from a pipe can't be read again, so the child gets an empty credential instead.
// Otherwise it would mistake the message on its stdin for the credential.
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

// isReadOnce reports whether path names something that can be read only once: stdin, another open file descriptor of
// this process, or a named pipe.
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

// ExplainMissingProfile rewrites a usage error about a missing key or CA for a user who has no profile at all. It
// points out a credential that is in the wrong environment variable, or else lists the ways to get a profile.
func ExplainMissingProfile(a *App, usage *clierr.UsageError) *clierr.UsageError {
	for _, line := range a.Environ {
		if name, value, _ := strings.Cut(line, "="); name != client.CredentialVariable && bus.ContainsCredential(value) {
			return &clierr.UsageError{
				Problem: usage.Problem + ". " + name + " has a credential, which belongs in " + client.CredentialVariable,
				Next:    "unibusctl help ci",
			}
		}
	}

	return &clierr.UsageError{
		Problem: usage.Problem,
		Next:    "unibusctl join, with the line of your invite; unibusctl local up, for a cluster of your own; in CI, set " + client.CredentialVariable,
	}
}

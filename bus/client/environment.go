package client

import (
	"cmp"
	"errors"
	"os"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/userfile"
)

// Environment builds the configuration for [ConnectAccount] or [Dial] from environment variables. Pass os.Getenv. It
// starts from a [Credential], or from a [Profile] saved by "unibusctl join". If neither of the first two variables
// below is set, it uses the selected profile. The other four override individual settings:
//
//	UNIBUS_CREDENTIAL  a whole profile as one line (ubc_...), from unibusctl credential create
//	UNIBUS_PROFILE     name of a profile, its directory, or a pipe or file with a credential
//	UNIBUS_IDENTITY    file with the user's seed (SU...), readable only by its owner
//	UNIBUS_CA          file with the CA of the servers, read again at each connect, or "system"
//	UNIBUS_NATS_URL    tls://host:port of each server, separated by commas
//	UNIBUS_API_URL     https://host:port of each node, separated by commas
//
// Environment returns a bus.Invalid error if a value is missing or wrong, and a bus.NotFound error if the named profile
// does not exist. It does not set DialConfig.Keys; an application that uses encrypted rooms creates its Keys with
// NewKeys.
func Environment(getenv func(string) string) (DialConfig, error) {
	for _, name := range []string{"UNIBUS_PROFILE", "UNIBUS_IDENTITY", "UNIBUS_CA", "UNIBUS_NATS_URL", "UNIBUS_API_URL"} {
		if bus.ContainsCredential(getenv(name)) {
			return DialConfig{}, bus.E(bus.Invalid, "%s has a credential, which belongs in %s", name, CredentialVariable)
		}
	}

	credential, err := OpenCredential(getenv, "" /* default name */, os.Stdin)
	if err != nil {
		return DialConfig{}, err
	}
	if credential != nil {
		return dialConfigOf(credential.Profile, credential.Identity, getenv)
	}

	profile, err := OpenProfile(getenv, "")
	if err != nil {
		return DialConfig{}, err
	}
	return dialConfigOf(profile, nil, getenv)
}

// dialConfigOf builds a DialConfig, including its API client, from profile p. Environment variables override the
// profile's settings. id is the identity from a Credential, or nil if the identity must be read from a file.
func dialConfigOf(p Profile, id *sig.Identity, getenv func(string) string) (_ DialConfig, err error) {
	identityFile := cmp.Or(getenv("UNIBUS_IDENTITY"), p.Identity)
	if identityFile == "" && id == nil {
		return DialConfig{}, unsetVariableError("UNIBUS_IDENTITY")
	}

	settings := map[string]string{}
	for _, setting := range []struct{ name, stored string }{
		{"UNIBUS_CA", p.CA},
		{"UNIBUS_NATS_URL", strings.Join(p.NATSURLs, ",")},
		{"UNIBUS_API_URL", strings.Join(p.APIURLs, ",")},
	} {
		settings[setting.name] = cmp.Or(getenv(setting.name), setting.stored)
		if settings[setting.name] == "" {
			return DialConfig{}, unsetVariableError(setting.name)
		}
	}

	if identityFile != "" {
		if id, err = readIdentity(identityFile); err != nil {
			return DialConfig{}, err
		}
	}

	api, err := New(Config{
		URLs: strings.Split(settings["UNIBUS_API_URL"], ","), CAFile: settings["UNIBUS_CA"], Identity: id,
		SignIn: p.SignIn(), Profile: p,
	})
	if err != nil {
		return DialConfig{}, err
	}

	var urls []string
	for url := range strings.SplitSeq(settings["UNIBUS_NATS_URL"], ",") {
		urls = append(urls, strings.TrimSpace(url))
	}
	return DialConfig{URLs: urls, CAFile: settings["UNIBUS_CA"], Identity: id, API: api}, nil
}

func unsetVariableError(name string) error {
	return bus.E(bus.Invalid, "there is no profile to connect with, and neither %s nor %s is set", name, CredentialVariable).
		WithHint("unibusctl join, with the line of your invite")
}

// readIdentity reads a user's nkey seed from file. Its errors refer to UNIBUS_IDENTITY, the variable that sets this
// file.
func readIdentity(file string) (*sig.Identity, error) {
	seed, err := userfile.ReadSecret(file)
	if err != nil {
		hint := "unibusctl env"
		if e := (*bus.Error)(nil); errors.As(err, &e) {
			hint = e.Hint
		}
		return nil, bus.E(bus.Invalid, "UNIBUS_IDENTITY: %w", err).WithHint("%s", bus.ShellLiteral(hint))
	}
	defer clear(seed)

	if bus.ContainsCredential(string(seed)) {
		return nil, bus.E(bus.Invalid, "UNIBUS_IDENTITY points to a credential file: set UNIBUS_PROFILE to that path instead")
	}

	id, err := sig.ParseIdentity(seed)
	if err != nil {
		return nil, bus.E(bus.Invalid, "UNIBUS_IDENTITY: %w", err).WithHint("unibusctl identity show FILE")
	}
	return id, nil
}

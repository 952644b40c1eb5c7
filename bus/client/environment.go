package client

import (
	"cmp"
	"errors"
	"os"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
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
	c, err := OpenCredential(getenv, "", os.Stdin)
	if err != nil {
		return DialConfig{}, err
	}
	if c != nil {
		return dialConfigOf(c.Profile, c.Identity, getenv)
	}
	p, err := OpenProfile(getenv, "")
	if err != nil {
		return DialConfig{}, err
	}
	return dialConfigOf(p, nil, getenv)
}

// dialConfigOf applies the variables to p. id is the key of a Credential, or nil.
func dialConfigOf(p Profile, id *sig.Identity, getenv func(string) string) (_ DialConfig, err error) {
	identityFile := cmp.Or(getenv("UNIBUS_IDENTITY"), p.Identity)
	if identityFile == "" && id == nil {
		return DialConfig{}, unsetVariableError("UNIBUS_IDENTITY")
	}
	set := map[string]string{}
	for _, v := range []struct{ name, stored string }{
		{"UNIBUS_CA", p.CA},
		{"UNIBUS_NATS_URL", strings.Join(p.NATSURLs, ",")},
		{"UNIBUS_API_URL", strings.Join(p.APIURLs, ",")},
	} {
		set[v.name] = cmp.Or(getenv(v.name), v.stored)
		if set[v.name] == "" {
			return DialConfig{}, unsetVariableError(v.name)
		}
	}
	if identityFile != "" {
		if id, err = readIdentity(identityFile); err != nil {
			return DialConfig{}, err
		}
	}
	api, err := New(Config{
		URLs: strings.Split(set["UNIBUS_API_URL"], ","), CAFile: set["UNIBUS_CA"], Identity: id,
		SignIn: p.SignIn(), Profile: p,
	})
	if err != nil {
		return DialConfig{}, err
	}
	var urls []string
	for url := range strings.SplitSeq(set["UNIBUS_NATS_URL"], ",") {
		urls = append(urls, strings.TrimSpace(url))
	}
	return DialConfig{URLs: urls, CAFile: set["UNIBUS_CA"], Identity: id, API: api}, nil
}

func unsetVariableError(name string) error {
	return bus.E(bus.Invalid, "there is no profile to connect with, and neither %s nor %s is set", name, CredentialVariable).
		WithHint("unibusctl join, with the line of your invite")
}

func readIdentity(file string) (*sig.Identity, error) {
	seed, err := bus.ReadSecret(file)
	if err != nil {
		next := "unibusctl env"
		if e := (*bus.Error)(nil); errors.As(err, &e) {
			next = e.Hint
		}
		return nil, bus.E(bus.Invalid, "UNIBUS_IDENTITY: %w", err).WithHint("%s", bus.ShellLiteral(next))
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

package accessapply

import (
	"context"
	"errors"
	"net/url"
	"regexp"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// exampleHost matches the domains that RFC 2606 reserves for documentation.
var exampleHost = regexp.MustCompile(`(?i)(^|\.)example(\.(com|net|org))?$`)

// checkIssuer tests a new identity provider in the access file by fetching its OIDC configuration, at most once in a
// run. current holds the cluster's single sign-on settings. It returns an error if the response shows that nobody could
// sign in. Without a response it only warns, because the nodes may reach what this host cannot.
func (a *applier) checkIssuer(ctx context.Context, current bus.SSOSettings) error {
	if a.SkipIssuerCheck || a.file.SSO == nil {
		return nil
	}
	a.SkipIssuerCheck = true // don't check again for a later plan

	want, err := a.file.SSOSettings(current)
	isUnchanged := want.Issuer == current.Issuer && want.CA == current.CA
	if err != nil || want.Issuer == "" || isUnchanged {
		return err
	}

	if u, err := url.Parse(want.Issuer); err == nil && exampleHost.MatchString(u.Hostname()) {
		a.Infof("WARNING: sso: issuer %s is an example address, so nobody can sign in. Set sso.issuer to your identity provider's URL", want.Issuer)
		return nil
	}

	_, err = client.FindProvider(ctx, want.ClientConfig())
	failure := new(bus.Error)
	switch {
	case !errors.As(err, &failure): // including nil
		return err
	case failure.Code == bus.Invalid, bus.CodeOf(failure.Err) == bus.NotFound: // the configuration is unusable, or the server has none at this URL
		return bus.E(bus.Invalid, "nothing was changed: sso: %v", failure).
			WithHint("%s (--skip-issuer-check applies the file anyway)", bus.ShellLiteral(failure.Hint))
	}
	a.Infof("WARNING: sso: the issuer was not checked: %v", failure)
	a.Infof("Try: unibusctl sso test")
	return nil
}

package cmdutil

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// OpenAPI returns an API client that acts as the --identity user. It does not connect, so a missing setting is reported before
// any request is sent.
func (a *App) OpenAPI() (*client.Client, error) {
	if !a.HasIdentity() {
		return nil, &clierr.UsageError{
			Problem: "there is no identity: join a cluster, or set --identity FILE",
			Next:    "run the command from your invite: unibusctl join ...",
			Kind:    clierr.MissingProfile,
		}
	}

	identity, err := a.Signer()
	if err != nil {
		return nil, err
	}
	return a.APIClient(a.Settings.APIURL, a.Settings.CA, identity)
}

// MissingCAError returns the usage error for a missing --ca setting.
func MissingCAError() error {
	return &clierr.UsageError{
		Problem: "no CA certificate is configured, so the cluster's TLS certificates can't be verified: set --ca FILE or UNIBUS_CA",
		Next:    "unibusctl env", Kind: clierr.MissingProfile,
	}
}

// APIClient returns a client for the membership API at the comma-separated urls. ca is the value of --ca. If a setting
// is missing, the usage error names it.
func (a *App) APIClient(urls, ca string, identity sig.Signer) (*client.Client, error) {
	if ca == "" {
		return nil, MissingCAError()
	}
	if _, err := userfile.LoadRootCAs(ca); err != nil {
		return nil, err
	}
	// Pass the CA's path rather than the loaded certificates, because the file can be replaced while a long command
	// runs.
	return NewClient(a, client.Config{
		URLs: strings.Split(urls, ","), CAFile: ca, Identity: identity,
		SignIn: a.Settings.Profile.SignIn(), Profile: a.Settings.Profile, // SignIn is the file with the single sign-on session
	}, "set --api-url URLS or UNIBUS_API_URL; unibusctl env shows what is used")
}

// NewClient returns an API client for cfg that uses this run's clock, timeout and source of randomness. If cfg is
// invalid, it returns a usage error with the given hint.
func NewClient(a *App, cfg client.Config, hint string) (*client.Client, error) {
	cfg.Now = a.Now

	// The client allows each node a few seconds to connect or respond. A long --timeout suggests a slow link, so raise
	// that limit to a share of it. Without --timeout, this is the default that is passed in, 0, which keeps the
	// client's own limits.
	cfg.MinStepTimeout = a.Endpoints().StepTimeout(0)
	cfg.Rand = a.Rand
	cfg.OnClock = a.recordClockOffset
	c, err := client.New(cfg)
	if err != nil {
		return nil, &clierr.UsageError{Problem: err.Error(), Next: hint}
	}
	return c, nil
}

// recordClockOffset stores how far the cluster's clock is ahead of the local one, and warns once that the local clock
// is wrong. unibusctl compensates when it signs requests, but the nodes reject other applications on this host.
func (a *App) recordClockOffset(ahead time.Duration) {
	a.ClockOffset.Store(int64(ahead))
	a.clockWarning.Do(func() {
		direction := "behind"
		if ahead < 0 {
			direction = "ahead of"
		}
		a.Infof("WARNING: the clock of this machine is %s %s the cluster's clock. Synchronize it with NTP", ahead.Abs().Round(time.Second), direction)
	})
}

// ReadSigner reads the identity that signs API requests from the nkey seed file at path. Its errors explain common
// mistakes, such as passing a pipe or a credential file.
func ReadSigner(path string) (*sig.Identity, error) {
	data, err := userfile.ReadSecret(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, bus.E(bus.Invalid, "there is no key in %s: the file must contain an nkey seed",
			path).WithHint("unibusctl env shows which setting names this file")
	}
	if err != nil && isReadOnce(path) {
		return nil, bus.E(bus.Invalid, "%w", err).
			WithHint("to pipe in a key, use --identity -. To pipe in a credential, use --profile. See unibusctl help ci")
	}
	if err != nil {
		return nil, err
	}
	defer clear(data)

	if bus.ContainsCredential(string(data)) {
		return nil, bus.E(bus.Invalid, "%s holds a credential (a key plus connection settings), but --identity expects only a key",
			path).WithHint("--profile FILE in place of --identity FILE")
	}

	id, err := sig.ParseIdentity(data)
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s: %w", path, err).WithHint("unibusctl identity new --out FILE")
	}
	return id, nil
}

// WithQueueAPI calls do with an API client that acts as the --identity user. It returns a usage error if --direct is
// set.
func WithQueueAPI(a *App, do func(*client.Client) error) error {
	return WithMemberClient(a, "queues and consumers can only be accessed as a room member",
		func(m MemberClient) error { return do(m.API) })
}

// WatchAPI calls show, which fetches and prints something through the API. With --watch, it does so repeatedly, with a
// separate timeout for each call.
func WatchAPI(ctx context.Context, a *App, show func(context.Context, *client.Client) error) error {
	return WithQueueAPI(a, func(api *client.Client) error { // despite its name, this just opens an API client for the user
		return a.Watch(ctx, func() error {
			ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
			defer cancel()
			return show(ctx, api)
		})
	})
}

// RequireAPI returns a usage error if --direct is set. It guards commands that act on the caller's own behalf and so need the
// API.
func RequireAPI(a *App) error {
	if a.Settings.Direct {
		return &clierr.UsageError{Problem: "this command must run as your own user, through the API: run the command without --direct", Next: a.Command}
	}
	return nil
}

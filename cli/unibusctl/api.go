package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/term"
)

// openAPI returns an API client that acts as the --identity user. It does not connect, so a missing setting is reported before
// any request is sent.
func (a *app) openAPI() (*client.Client, error) {
	if !a.hasIdentity() {
		return nil, &term.UsageError{
			Problem: "there is no identity: join a cluster, or set --identity FILE",
			Next:    "the line of your invite: unibusctl join ...",
			Kind:    term.MissingProfile,
		}
	}
	identity, err := a.signer()
	if err != nil {
		return nil, err
	}
	return a.apiClient(a.settings.apiURL, a.settings.ca, identity)
}

func missingCAError() error {
	return &term.UsageError{Problem: "the CA is not known: set --ca FILE or UNIBUS_CA", Next: "unibusctl env", Kind: term.MissingProfile}
}

// apiClient returns a client of the membership APIs. If a setting is missing, the
// usage error names it.
func (a *app) apiClient(urls, ca string, identity sig.Signer) (*client.Client, error) {
	if ca == "" {
		return nil, missingCAError()
	}
	if _, err := bus.LoadRootCAs(ca); err != nil {
		return nil, err
	}
	// The client gets the path of the CA and not the loaded CA, because the CA can be
	// replaced while a long command runs.
	return newClient(a, client.Config{
		URLs: strings.Split(urls, ","), CAFile: ca, Identity: identity,
		SignIn: a.settings.profile.SignIn(), Profile: a.settings.profile,
	}, "set --api-url URLS or UNIBUS_API_URL; unibusctl env shows what is used")
}

func newClient(a *app, cfg client.Config, hint string) (*client.Client, error) {
	cfg.Now = a.Now
	cfg.MinStepTimeout = a.endpoints().StepTimeout(0)
	cfg.Rand = a.rand
	cfg.OnClock = a.recordClockOffset
	c, err := client.New(cfg)
	if err != nil {
		return nil, &term.UsageError{Problem: err.Error(), Next: hint}
	}
	return c, nil
}

// recordClockOffset stores the offset of the cluster's clock, and warns once that the local clock is wrong. unibusctl
// compensates when it signs requests, but the nodes reject other programs on this machine.
func (a *app) recordClockOffset(ahead time.Duration) {
	a.clockOffset.Store(int64(ahead))
	a.clockWarning.Do(func() {
		way := "behind"
		if ahead < 0 {
			way = "ahead of"
		}
		a.Infof("WARNING: the clock of this machine is %s %s that of the cluster: run NTP", ahead.Abs().Round(time.Second), way)
	})
}

// readSigner reads the identity that signs requests from its file.
func readSigner(path string) (*sig.Identity, error) {
	data, err := bus.ReadSecret(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, bus.E(bus.Invalid, "there is no key in %s", path).WithHint("unibusctl env shows which setting names this file")
	}
	if err != nil && isReadOnce(path) {
		return nil, bus.E(bus.Invalid, "%w", err).WithHint("--identity - reads a key from stdin, and --profile a credential from any pipe: unibusctl help ci")
	}
	if err != nil {
		return nil, err
	}
	defer clear(data)
	if bus.ContainsCredential(string(data)) {
		return nil, bus.E(bus.Invalid, "%s holds a credential, which is a whole profile", path).WithHint("--profile FILE in place of --identity FILE")
	}
	id, err := sig.ParseIdentity(data)
	if err != nil {
		return nil, bus.E(bus.Invalid, "%s: %w", path, err).WithHint("unibusctl identity new --out FILE")
	}
	return id, nil
}

type apiOptions struct{ method, path, data string }

func apiCommand(a *app) *cli.Command {
	var o apiOptions
	return &cli.Command{
		Name: "api", ArgsUsage: "METHOD PATH", Usage: "send a signed request to the API and print the response",
		Description: "Prints the response body unchanged, also after an error. Exit code 0 success, 1 refused, 3 for 202\n" +
			"(committed, not confirmed), 429 and 503. GET /openapi.json describes the API. PUT and DELETE are\n" +
			"retried if a response is lost, POST and PATCH are not.\n\n" +
			"   unibusctl api GET '/v1/users?status=suspended'\n" +
			"   unibusctl api PATCH /v1/rooms/ops --data '{\"description\":\"on call\"}'\n" +
			"   unibusctl api POST /v1/users --data @user.json",
		Flags: []cli.Flag{&cli.StringFlag{
			Name: "data", Usage: "body of the request: `JSON`, @FILE, or - for stdin",
			Destination: &o.data,
		}},
		Before: parseArgs(stringArg(&o.method), stringArg(&o.path)),
		Action: func(c *cli.Context) error { return runAPI(c.Context, a, o) },
	}
}

func runAPI(ctx context.Context, a *app, o apiOptions) error {
	body, err := requestBody(a, o.data)
	if err != nil {
		return err
	}
	return withMemberClient(a, "api uses the API, not the KV", func(m memberClient) error {
		ctx, cancel := a.WithTimeout(ctx, term.ChangeTimeout)
		defer cancel()
		status, header, answer, err := m.api.Do(ctx, strings.ToUpper(o.method), o.path, body)
		if err != nil {
			return err
		}
		if err := a.PrintDocument(answer); err != nil {
			return err
		}
		if status == http.StatusAccepted {
			return bus.E(bus.Unavailable, "committed, not proven").WithHint("repeat %s: it proves again", bus.ShellLiteral(a.Command))
		}
		return client.ErrorOf(status, header, answer)
	})
}

// requestBody returns the request body given by --data: literal text, @FILE, or "-" for stdin. Like the API, it rejects
// anything but JSON.
func requestBody(a *app, data string) (body []byte, err error) {
	name, isFile := strings.CutPrefix(data, "@")
	switch {
	case data == "":
		return nil, nil
	case data == "-":
		body, err = io.ReadAll(io.LimitReader(a.Stdin(), sig.MaxBody+1))
	case isFile:
		body, err = os.ReadFile(name)
	default:
		body = []byte(data)
	}
	body = bus.NormalizeText(body) // PowerShell pipes and saves UTF-16
	switch {
	case err != nil:
		return nil, fmt.Errorf("cannot read the body: %w", err)
	case len(body) > sig.MaxBody:
		return nil, bus.E(bus.Invalid, "the body is larger than 64 KiB")
	case !json.Valid(body):
		return nil, term.Usagef("--data is not valid JSON")
	}
	return body, nil
}

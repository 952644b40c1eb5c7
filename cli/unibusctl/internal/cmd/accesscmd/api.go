package accesscmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

type apiOptions struct{ method, path, data string }

// APICommand returns the "api" command.
func APICommand(a *cmdutil.App) *cli.Command {
	var o apiOptions
	return &cli.Command{
		Name: "api", ArgsUsage: "METHOD PATH", Usage: "send a signed request to the API and print the response",
		Description: "Calls the unibus HTTP API with your key and prints the response body unchanged, even for errors. To list the " +
			"endpoints, request GET /openapi.json.\n\n" +
			"Exits with code 0 on success and 1 if the request is rejected. Exit code 3 means HTTP status 429, 503 or 202 " +
			"(the change is saved, but not yet confirmed by every node).\n\n" +
			"If a response is lost, PUT and DELETE requests are retried. POST and PATCH requests are not.\n\n" +
			"   unibusctl api GET '/v1/users?status=suspended'\n" +
			"   unibusctl api PATCH /v1/rooms/ops --data '{\"description\":\"on call\"}'\n" +
			"   unibusctl api POST /v1/users --data @user.json",
		Flags: []cli.Flag{&cli.StringFlag{
			Name: "data", Usage: "body of the request: `JSON`, @FILE, or - for stdin",
			Destination: &o.data,
		}},
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&o.method), cmdutil.StringArg(&o.path)),
		Action: func(c *cli.Context) error { return runAPI(c.Context, a, o) },
	}
}

// runAPI sends one signed request to the HTTP API and prints the response body. It returns an error for an error
// status, and for 202, which means that not every node has confirmed the change.
func runAPI(ctx context.Context, a *cmdutil.App, o apiOptions) error {
	body, err := requestBody(a, o.data)
	if err != nil {
		return err
	}
	return cmdutil.WithMemberClient(a, "this command only works through the API", func(m cmdutil.MemberClient) error {
		ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
		defer cancel()

		status, header, response, err := m.API.Do(ctx, strings.ToUpper(o.method), o.path, body)
		if err != nil {
			return err
		}
		if err := a.PrintDocument(response); err != nil {
			return err
		}

		if status == http.StatusAccepted {
			return bus.E(bus.Unavailable, "%w", clierr.ErrNotConfirmed).WithHint("repeat %s to confirm it", bus.ShellLiteral(a.Command))
		}
		return client.ErrorOf(status, header, response)
	})
}

// requestBody returns the request body given by --data: literal text, @FILE, or "-" for stdin. Like the API, it rejects
// anything but JSON.
func requestBody(a *cmdutil.App, data string) (body []byte, err error) {
	const maxInput = 4 * sig.MaxBody // room for the body as UTF-16, with CRLF line endings
	name, isFile := strings.CutPrefix(data, "@")
	switch {
	case data == "":
		return nil, nil
	case data == "-":
		body, err = userfile.ReadAll(a.Stdin(), maxInput)
	case isFile:
		body, err = userfile.ReadFile(name, maxInput)
	default:
		body = []byte(data)
	}

	body = userfile.NormalizeText(body) // PowerShell pipes and saves UTF-16
	switch {
	case len(body) > sig.MaxBody, errors.Is(err, userfile.ErrFileTooLarge):
		return nil, bus.E(bus.Invalid, "the request body is larger than 64 KiB")
	case err != nil:
		return nil, fmt.Errorf("cannot read the request body: %w", err)
	case !json.Valid(body):
		return nil, clierr.Usagef("--data is not valid JSON")
	}
	return body, nil
}

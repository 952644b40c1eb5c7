package roomcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/hook"
	"unibus.internal/internal/wording"
)

// HookCommand returns `unibusctl hook` and its subcommands.
func HookCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "hook", Usage: "manage webhooks for HTTP access to rooms",
		Description: "A hook (webhook) lets an HTTP client publish to one durable room. A hook created with --read lets the\n" +
			"client read the room instead. The hook's secret grants no other access, and is shown only once.\n\n" +
			"Room owners can create both kinds of hook. Admins can create only hooks that publish.",
		Subcommands: []*cli.Command{hookCreateCommand(a), hookListCommand(a), hookRenewCommand(a), hookRevokeCommand(a)},
	}
}

// hookOptions holds the arguments and flags of the hook commands.
type hookOptions struct {
	room    bus.RoomID
	name    bus.HookName
	out     string
	expires *cmdutil.Deadline
}

// lifetime returns how long the webhook's secret should be valid. It returns nil if --expires was not given, and a pointer to
// 0 for a secret that never expires.
func (o hookOptions) lifetime(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) (*time.Duration, error) {
	if o.expires == nil {
		return nil, nil
	}
	left, err := o.expires.Remaining(ctx, a, b)
	return &left, err
}

func hookExpiresFlag(a *cmdutil.App, o *hookOptions) cli.Flag {
	return &cli.StringFlag{
		Name: "expires", Usage: "`TIME` or duration after which the secret expires, or never",
		Action: cmdutil.ParseIntoNew(&o.expires, a.ParseDeadlineOrNever),
	}
}

func hookOutFlag(o *hookOptions) cli.Flag {
	return &cli.StringFlag{
		Name: "out", TakesFile: true,
		Usage:       "save the secret in `FILE`.token, and as an HTTP header in FILE.auth (for curl -H @FILE.auth); use - to print only the secret",
		Destination: &o.out,
	}
}

func hookCreateCommand(a *cmdutil.App) *cli.Command {
	var o hookOptions
	var newHook bus.NewHook
	return &cli.Command{
		Name: "create", ArgsUsage: "ROOM", Usage: "create a hook, and print its URL and a curl command",
		Description: "Creates a webhook that lets an HTTP client publish to a durable room. Keep the URL private, because it\n" +
			"contains the hook's secret.\n\n" +
			"For Alertmanager, save the secret with --out FILE, and set credentials_file to FILE.token in its\n" +
			"configuration. With --out FILE, no secret is printed. For a hook created with --signed, the signing secret is " +
			"saved in FILE.signing.\n\n" +
			"   unibusctl hook create alerts alertmanager --expires 365d --out hook\n" +
			"   unibusctl hook create alerts tickets --read --out tickets\n" +
			"   unibusctl hook create alerts backup --expect 26h --out backup",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "name", Required: true, Usage: "`NAME` of the hook, shown as the sender of its messages",
				Action: cmdutil.ParseInto(&o.name, bus.ParseHookName),
			},
			hookExpiresFlag(a, &o), hookOutFlag(&o),
			&cli.BoolFlag{
				Name:        "signed",
				Usage:       "for senders that sign requests, such as GitHub and Gitea: print a signing secret and a URL without a secret",
				Destination: &newHook.Signed,
			},
			&cli.BoolFlag{Name: "read", Usage: "create a token that can read the room but not publish", Destination: &newHook.Reads},
			&cli.StringFlag{
				Name: "expect", Usage: "raise an alert if the hook sends nothing for this `TIME`",
				Action: cmdutil.ParseInto(&newHook.Expect, bus.ParseSeconds),
			},
			&cli.StringFlag{Name: "topic", Usage: "`TOPIC` to publish under; default: the hook's name", Destination: &newHook.Topic},
			&cli.StringFlag{
				Name: "template", TakesFile: true,
				Usage:  "Go text/template `FILE` that converts incoming JSON to message text",
				Action: cmdutil.ParseInto(&newHook.Template, readTemplate),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			newHook.Name = o.name
			if strings.HasPrefix(newHook.Template, "```") {
				a.Infof("WARNING: the template begins with a Markdown code fence, which will be part of every message")
			}
			return runHookCreate(c.Context, a, o, newHook)
		},
	}
}

// readTemplate reads a webhook's message template from file, and checks that it is valid.
func readTemplate(file string) (string, error) {
	text, err := userfile.ReadText(file)
	if err != nil {
		return "", bus.E(bus.Invalid, "cannot use the template: %w", err)
	}
	if !utf8.Valid(text) {
		return "", bus.E(bus.Invalid, "cannot use the template: the file is not in UTF-8: convert it and try again")
	}

	if len(bytes.TrimSpace(text)) == 0 {
		return "", bus.E(bus.Invalid, "the template %s is empty", file).WithHint("omit --template to use the default message format")
	}
	if _, err := hook.Parse(string(text)); err != nil {
		return "", bus.E(bus.Invalid, "%s: %w", file, wording.ExplainSyntax(string(text), err))
	}
	return string(text), nil
}

// runHookCreate creates a webhook and prints its secret. It doesn't overwrite existing secret files.
func runHookCreate(ctx context.Context, a *cmdutil.App, o hookOptions, newHook bus.NewHook) error {
	if err := newHook.Validate(); err != nil {
		return err
	}

	for _, file := range secretFilesFor(o.out, newHook.Signed).paths() {
		if localfile.Exists(file) {
			return bus.E(bus.Conflict, "output file %s exists already, and may contain the secret of another hook", file).
				WithHint("choose another name with --out, or move the existing file")
		}
	}

	return issueHookSecret(ctx, a, o, func(ctx context.Context, b cmdutil.Backend) (bus.HookCreated, error) {
		ttl, err := o.lifetime(ctx, a, b) // nil without --expires
		if err != nil {
			return bus.HookCreated{}, err
		}
		if ttl != nil {
			newHook.TTL = *ttl
		}
		if err := newHook.Validate(); err != nil {
			return bus.HookCreated{}, err
		}

		created, err := b.CreateHook(ctx, o.room, newHook)
		if err != nil {
			return created, err
		}
		noteHookTerms(a, o.room, newHook, created.Hook.ExpiresAt)
		return created, nil
	})
}

// noteHookTerms says if a new webhook expires sooner than requested, and if its silence will fire an alert.
func noteHookTerms(a *cmdutil.App, room bus.RoomID, newHook bus.NewHook, expiresAt *time.Time) {
	// A hook can't outlast its creator's access, so say if it expires more than a minute sooner than requested. A
	// TTL of 0 asks for no expiry.
	isCutShort := expiresAt != nil && (newHook.TTL == 0 || cmdutil.ClusterNow(a).Add(newHook.TTL-time.Minute).After(*expiresAt))
	if isCutShort {
		a.Infof("the hook expires with your own access, at %s. To keep it working longer, ask a room owner with "+
			"permanent access to renew it", wording.FormatTime(expiresAt))
	}
	if newHook.Expect > 0 {
		a.Infof("from now on, an alert fires in room %s whenever the hook sends nothing for %s", room, bus.BriefDuration(newHook.Expect))
	}
}

func hookRenewCommand(a *cmdutil.App) *cli.Command {
	var o hookOptions
	return &cli.Command{
		Name: "renew", ArgsUsage: "ROOM NAME", Usage: "rotate a hook's secret; the old one works for an hour",
		Description: "Prints a new secret for the hook, and when the old one expires, which is within an hour. Update the sender before then.\n" +
			"The new secret gets the same lifetime as the old one, unless you set --expires.\n\n" +
			"   unibusctl hook renew alerts alertmanager --out hook",
		Flags:  []cli.Flag{hookExpiresFlag(a, &o), hookOutFlag(&o)},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.ParseInto(&o.name, bus.ParseHookName)),
		Action: func(c *cli.Context) error {
			if err := confirmRepeatedRenewal(c.Context, a, o); err != nil {
				return err
			}
			return issueHookSecret(c.Context, a, o, func(ctx context.Context, b cmdutil.Backend) (bus.HookCreated, error) {
				ttl, err := o.lifetime(ctx, a, b)
				if err != nil {
					return bus.HookCreated{}, err
				}
				return b.RenewHook(ctx, o.room, o.name, ttl)
			})
		},
	}
}

// confirmRepeatedRenewal asks a person at a terminal before a hook is renewed again while its old secret still works.
func confirmRepeatedRenewal(ctx context.Context, a *cmdutil.App, o hookOptions) error {
	if !cmdutil.IsAttended(a) {
		return nil
	}
	// The renewal reports its own errors.
	hooks, _ := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.HookInfo, error) {
		return b.Hooks(ctx, bus.HookQuery{Room: o.room})
	})

	for _, h := range hooks {
		if warning := consequence.DescribeRepeatedRenewal(h); h.Name == o.name && warning != "" {
			a.Infof("WARNING: %s.", warning)
			return a.Confirm("renew it again?")
		}
	}
	return nil
}

func hookRevokeCommand(a *cmdutil.App) *cli.Command {
	var o hookOptions
	return &cli.Command{
		Name: "revoke", ArgsUsage: "ROOM NAME", Usage: "revoke a hook permanently; its name can be reused",
		Description: "Disables the hook's secret, and waits until every node has stopped accepting messages from the hook.\n\n" +
			"   unibusctl hook revoke alerts alertmanager --yes",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.ParseInto(&o.name, bus.ParseHookName)),
		Action: func(c *cli.Context) error {
			return a.PromptAndMakeChange(c.Context,
				fmt.Sprintf("revoke hook %s of room %s permanently?", o.name, o.room),
				func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
					return b.RevokeHook(ctx, o.room, o.name)
				})
		},
	}
}

func hookListCommand(a *cmdutil.App) *cli.Command {
	var q bus.HookQuery
	return &cli.Command{
		Name: "list", ArgsUsage: "[ROOM]", Usage: "list hooks, their expiry and who has seen their secrets",
		Description: "Lists the webhooks in ROOM, or all that you have permission to see. Secrets are not shown. For a hook " +
			"that has just been renewed, the list says when its old secret stops working.\n\n" +
			"   unibusctl hook list alerts",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&q.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			hooks, err := cmdutil.QueryBackend(c.Context, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.HookInfo, error) {
				return b.Hooks(ctx, q)
			})
			if err != nil {
				return err
			}

			if len(hooks) == 0 {
				a.Infof("no matching hooks are visible to you. To create one: unibusctl hook create ROOM NAME")
			}
			if a.IsBrief() {
				return showHooks(a, hooks)
			}

			return term.PrintRows(&a.Console, map[string]any{"hooks": hooks}, hooks,
				table.Row{"room", "name", "topic", "expires", "secret seen by", "old secret ends"}, hookRow)
		},
	}
}

// hookRow returns a webhook's row in the full table.
func hookRow(h bus.HookInfo) table.Row {
	seenBy := []string{}
	expires := wording.FormatTime(h.ExpiresAt)
	topic := h.Topic
	if h.Reads { // a read token has no topic
		topic = "(reads the room)"
	}
	for _, s := range h.Secrets {
		seenBy = append(seenBy, cmp.Or(string(s.Handle), s.SeenBy))
	}

	renewCommand := bus.Command("unibusctl hook renew %s %s", h.Room, h.Name)
	if len(h.Secrets) == 0 { // all of the hook's secrets have expired
		expires = "expired: " + renewCommand
	} else if h.Stopped { // a read token stops working when the user who saw its secret loses access
		expires = "stopped, because who has seen the secret has lost the room: " + renewCommand
	}
	return table.Row{h.Room, h.Name, topic, expires, strings.Join(seenBy, ", "), wording.FormatTime(record.OldSecretEnd(h))}
}

// secretFiles holds the paths of the files that --out writes.
type secretFiles struct {
	token      string // for the secret
	header     string // for its HTTP header
	signingKey string // for the signing secret; empty unless the hook is signed
}

// secretFilesFor returns the files for out, the value of --out. There are none if the secret goes to stdout.
func secretFilesFor(out string, isSigned bool) secretFiles {
	if out == "" || out == "-" {
		return secretFiles{}
	}
	files := secretFiles{token: out + ".token", header: out + ".auth"}
	if isSigned {
		files.signingKey = out + ".signing"
	}
	return files
}

func (f secretFiles) paths() []string {
	return slices.DeleteFunc([]string{f.token, f.header, f.signingKey}, func(path string) bool { return path == "" })
}

// write saves each form of secret in its file.
func (f secretFiles) write(secret string) error {
	contents := map[string]string{f.token: secret, f.header: cmdutil.BearerHeaderPrefix + secret, f.signingKey: record.HookSigningKey(secret)}
	for _, path := range f.paths() {
		if err := localfile.ReplaceSecret(path, []byte(contents[path]+"\n")); err != nil {
			return err
		}
	}
	return nil
}

// issueHookSecret calls issue to create or renew a hook. It then prints the secret or saves it as --out specifies,
// because it cannot be shown again. It returns an error if the change isn't confirmed by all nodes.
func issueHookSecret(
	ctx context.Context, a *cmdutil.App, o hookOptions, issue func(ctx context.Context, b cmdutil.Backend) (bus.HookCreated, error),
) (err error) {
	var secretOut io.Writer // set with --out -, and receives only the secret
	if o.out == "-" {
		if secretOut, err = a.Stdout(); err != nil {
			return err
		}
	}

	interruptHint := bus.Command("unibusctl hook renew %s %s: the new secret is lost, and any previous secret expires within an hour", o.room, o.name)
	return a.RunWithInterruptGrace(ctx, interruptHint, func(ctx context.Context, b cmdutil.Backend) error {
		created, err := issue(ctx, b)
		if err != nil {
			return err
		}

		switch files := secretFilesFor(o.out, created.Hook.Signed); {
		case secretOut != nil:
			_, err = fmt.Fprintln(secretOut, created.Secret)
			a.Infof("hook %s of room %s, %s", created.Hook.Name, created.Hook.Room, describeHookExpiry(created.Hook.ExpiresAt))
		case files.token != "":
			err = saveSecret(a, created, files)
		default:
			err = printSecret(a, created)
		}

		if secrets := created.Hook.Secrets; len(secrets) > 1 && !a.JSON { // newest first
			a.Infof("The previous secret expires at %s.", wording.FormatTime(secrets[1].Until))
		}

		// Print the state of the replicas as a note, because stdout is reserved for the secret or URL.
		if line := cmdutil.ReplicaStatusLine(ctx, b); line != "" {
			a.Infof("%s", line)
		}
		if err != nil {
			return err
		}
		if !created.Change.Verified {
			return &cmdutil.UnconfirmedError{Err: bus.E(bus.Unavailable,
				"%s: %w: a node may briefly reject the hook's new secret", created.Change.What, clierr.ErrNotConfirmed).WithHint("unibusctl hook list %s", created.Hook.Room)}
		}
		return nil
	})
}

// saveSecret writes a new webhook secret to files, and shows how to use the hook. It prints no secret in any format,
// because the output may go to a log.
func saveSecret(a *cmdutil.App, created bus.HookCreated, files secretFiles) error {
	h := created.Hook
	if err := files.write(created.Secret); err != nil {
		return bus.E(bus.Invalid, "the hook was created, but its secret is lost: %w", err).WithHint("unibusctl hook renew %s %s", h.Room, h.Name)
	}

	url, curl := cmdutil.HookURLAndCurl(a, created, "@"+files.header) // curl reads the header from @FILE
	if a.JSON {
		out := map[string]any{"hook": h, "change": created.Change, "files": files.paths(), "curl": curl}
		if h.Signed {
			out["signed_url"] = signedURL(url, created)
		}
		return a.Print(out, nil)
	}

	a.Infof("Saved the secret in %s and %s.", files.token, files.header)
	if h.Signed {
		a.Infof("It is for hook %s of room %s, %s. In the webhook settings of GitHub, Gitea or Forgejo, enter the secret in %s and this URL:",
			h.Name, h.Room, describeHookExpiry(h.ExpiresAt), files.signingKey)
		return a.Printf("%s", signedURL(url, created))
	}
	a.Infof("It is for hook %s of room %s, %s. To try it:", h.Name, h.Room, describeHookExpiry(h.ExpiresAt))
	return a.Printf("%s", curl)
}

// printSecret prints a new webhook secret, with instructions that suit the kind of hook.
func printSecret(a *cmdutil.App, created bus.HookCreated) (err error) {
	h := created.Hook
	url, curl := cmdutil.HookURLAndCurl(a, created, cmdutil.BearerHeaderPrefix+created.Secret)

	switch {
	case a.JSON:
		out := map[string]any{"hook": h, "change": created.Change, "secret": created.Secret, "url": url, "curl": curl}
		if h.Signed {
			out["signed_url"] = signedURL(url, created)
			out["signing_secret"] = record.HookSigningKey(created.Secret)
		}
		return a.Print(out, nil)
	case h.Reads:
		a.Infof("hook %s reads room %s, %s. Its secret is shown only once:", h.Name, h.Room, describeHookExpiry(h.ExpiresAt))
		err = a.Printf("%s", curl)
		a.Infof("The last line of each response contains the cursor for your next request. To poll without missing messages, see: " +
			"unibusctl help webhooks")
	case h.Signed:
		a.Infof("hook %s of room %s, %s. Enter this URL and secret in the webhook settings of GitHub, Gitea or Forgejo. They "+
			"are shown only once:", h.Name,
			h.Room, describeHookExpiry(h.ExpiresAt))
		err = errors.Join(a.Printf("%s", signedURL(url, created)), a.Printf("%s", record.HookSigningKey(created.Secret)))
		a.RevealSecretf("For senders that don't sign their requests: %s", curl)
	default:
		a.Infof("hook %s of room %s, %s. Its secret is shown only once:", h.Name, h.Room, describeHookExpiry(h.ExpiresAt))
		err = a.Printf("%s", url)
		a.RevealSecretf("%s", curl)
		a.Infof("Use the URL with the secret only if the sender can't set a header. Proxies log URLs, and Alertmanager before 0.26 logs them on failure.")
	}
	return err
}

// signedURL returns the webhook's URL for senders that sign their requests. Unlike url, it does not contain the secret.
func signedURL(url string, created bus.HookCreated) string {
	return strings.TrimSuffix(url, created.Secret) + string(created.Hook.Handle)
}

func describeHookExpiry(t *time.Time) string {
	if t == nil {
		return "which never expires"
	}
	return "until " + wording.FormatTime(t)
}

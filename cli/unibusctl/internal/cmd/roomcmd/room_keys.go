package roomcmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

type roomRekeyOptions struct {
	room  bus.RoomID
	admit []string
	client.RekeyOptions
}

func roomRekeyCommand(a *cmdutil.App) *cli.Command {
	var o roomRekeyOptions
	return &cli.Command{
		Name: "rekey", ArgsUsage: "ROOM", Usage: "rotate the key of an encrypted room, if it is due",
		Description: "For owners. Users who are members and in the room's signed member list get the new key. Others get\n" +
			"it only if --admit names them, because the servers alone must not decide who gets a key.\n\n" +
			"   unibusctl room rekey vault\n   unibusctl room rekey vault --admit bob --admit carol:reader",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{
				Name:   "admit",
				Usage:  "`USER[:ROLE]` who gets it too, or rises to that role; without a role the one they have",
				Action: cmdutil.ParseIntoList(&o.admit, cmdutil.ParseString),
			},
			&cli.BoolFlag{Name: "force", Usage: "also if the room needs no other key", Destination: &o.Force},
			&cli.StringFlag{
				Name:   "appointment",
				Usage:  "`uba_...` by which a trusted admin made you owner (room appoint)",
				Action: cmdutil.SkipIfEmpty(cmdutil.ParseInto(&o.Appointment, client.ParseAppointment)),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, k *client.Keys, api *client.Client) error {
				for _, s := range o.admit {
					who, err := resolveAdmission(ctx, k, api, o.room, s)
					if err != nil {
						return err
					}
					o.Admit = append(o.Admit, who)
				}
				done, err := k.Rekey(ctx, o.room, o.RekeyOptions)
				if err != nil {
					return err
				}
				return printRekeyResult(a, done)
			})
		},
	}
}

// resolveAdmission parses USER[:ROLE] into an admission to the encrypted room id. If ROLE is omitted, it uses the user's
// current role in the room.
func resolveAdmission(ctx context.Context, k *client.Keys, api *client.Client, id bus.RoomID, s string) (client.Admission, error) {
	name, roleName, given := strings.Cut(s, ":")
	user, err := k.Resolve(ctx, name)
	if err != nil {
		return client.Admission{}, err
	}
	if given {
		role, err := bus.ParseRoomRole(roleName)
		return client.Admission{User: user, Role: role}, err
	}
	members, err := api.Members(ctx, id, false)
	if err != nil {
		return client.Admission{}, err
	}
	for _, m := range members {
		if m.SignPub == user {
			return client.Admission{User: user, Role: m.Role}, nil
		}
	}
	return client.Admission{}, bus.E(bus.NotFound, "%s is not a member of room %s", name, id).WithHint("unibusctl room add %s %s", id, name)
}

func printRekeyResult(a *cmdutil.App, done client.RekeyResult) error {
	if a.JSON {
		return a.Print(done, nil)
	}
	if done.Already {
		a.Reportf("already_so: room %s needs no other key; epoch %d, %s", done.Room, done.Epoch, term.ReleasedCount(done.Members, "member"))
		return nil
	}
	a.Reportf("room %s has epoch %d, of %s", done.Room, done.Epoch, term.ReleasedCount(done.Members, "member"))
	for _, d := range done.Changes {
		switch {
		case d.Was == "":
			a.Infof("  in:  %s as %s", d.User, d.Now)
		case d.Now == "":
			a.Infof("  out: %s", d.User)
		default:
			a.Infof("  now: %s is %s, was %s", d.User, d.Now, d.Was)
		}
	}
	return nil
}

func roomCheckCommand(a *cmdutil.App) *cli.Command {
	var only bus.RoomID
	return &cli.Command{
		Name: "check", ArgsUsage: "[ROOM]", Usage: "find encrypted rooms that need a new key",
		Description: "Your encrypted rooms, or ROOM. Exit code for a monitoring system: 0 all is well, 1 somebody\n" +
			"waits to be admitted, or an admin has appointed an owner (room verify), 2 a room needs another\n" +
			"key, 3 it cannot be said.\n\n   unibusctl room check",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&only, bus.ParseRoomID)),
		Action: func(c *cli.Context) error { return runRoomCheck(c.Context, a, only) },
	}
}

func runRoomCheck(ctx context.Context, a *cmdutil.App, only bus.RoomID) error {
	list := []client.RoomKeyStatus{}
	err := cmdutil.WithKeys(ctx, a, func(ctx context.Context, k *client.Keys, api *client.Client) error {
		rooms := []bus.RoomID{only}
		if only == "" {
			rooms = nil
			infos, err := api.AllRooms(ctx, bus.RoomQuery{})
			if err != nil {
				return err
			}
			for _, r := range infos {
				if r.Encrypted && r.Status == bus.RoomActive {
					rooms = append(rooms, r.Room)
				}
			}
		}
		for _, id := range rooms {
			s, err := k.RoomStatus(ctx, id)
			if err != nil {
				return err
			}
			list = append(list, s)
		}
		return nil
	})
	if bus.CodeOf(err) == bus.Unavailable {
		return &term.CheckResult{Code: int(term.Unknown), Line: "UNKNOWN: " + term.OneLine(err.Error())}
	}
	if err != nil {
		return err
	}
	code := 0
	var findings []string
	addFinding := func(c int, format string, args ...any) {
		code = max(code, c)
		findings = append(findings, fmt.Sprintf(format, args...))
	}
	for _, s := range list {
		switch {
		case s.RekeyRequired:
			addFinding(2, "%s needs another key (%s)", s.Room, formatRekeyReasons(s))
		case len(s.Waiting) > 0:
			addFinding(1, "in %s %d wait to be admitted", s.Room, len(s.Waiting))
		case len(s.Appointed) > 0:
			addFinding(1, "%s has an owner whom an admin has appointed", s.Room)
		}
	}
	if len(findings) == 0 {
		addFinding(0, "%d encrypted rooms", len(list))
	}
	return a.ReportCheck(map[string]any{"rooms": list}, code,
		[]string{"OK", "WARNING", "CRITICAL"}[code]+": "+term.OneLine(strings.Join(findings, "; ")))
}

func formatRekeyReasons(s client.RoomKeyStatus) string {
	var out []string
	for _, w := range s.Why {
		if w.User == nil {
			out = append(out, string(w.Why))
			continue
		}
		out = append(out, fmt.Sprintf("%s %s", w.User.NKey()[:8], w.Why))
	}
	return strings.Join(out, ", ")
}

func roomVerifyCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var accept bool
	return &cli.Command{
		Name: "verify", ArgsUsage: "ROOM", Usage: "show the fingerprint of a room's member list",
		Description: "Compare the fingerprint with another member, by voice or in person. The same fingerprint means the same member\n" +
			"list with the same history. --yes records that you have compared.\n\n   unibusctl room verify vault",
		Flags: []cli.Flag{&cli.BoolFlag{
			Name:  "accept",
			Usage: "after the restore of a backup: accept that the servers show an old state", Destination: &accept,
		}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
				return verifyRoom(ctx, a, k, id, accept)
			})
		},
	}
}

func verifyRoom(ctx context.Context, a *cmdutil.App, k *client.Keys, id bus.RoomID, accept bool) error {
	if accept {
		if err := k.ForgetRoom(ctx, id); err != nil {
			return err
		}
	}
	s, err := k.RoomStatus(ctx, id)
	if err != nil {
		return err
	}
	if s.Epoch == 0 {
		return bus.E(bus.Conflict, "room %s has no key yet", id).WithHint("its creator runs: unibusctl room rekey %s", id)
	}
	if err := a.Print(s, func(t table.Writer) {
		t.AppendRows([]table.Row{
			{"room", s.Room},
			{"epoch", s.Epoch},
			{cmdutil.LabelForOutput(a, "number", "fingerprint"), s.Number},
			{"members", s.Members},
			{"signed by", s.Signer.NKey()},
			{"we have its key", s.HasKey},
			{"compared", cmdutil.FormatVerifiedAt(s.Verified)},
		})
		for _, o := range s.Appointed {
			t.AppendRow(table.Row{
				"appointed by an admin",
				fmt.Sprintf("%s, at %s by %s", o.Owner.NKey(), term.FormatTime(&o.At), o.Admin.NKey()),
			})
		}
	}); err != nil {
		return err
	}
	if !a.Yes {
		a.Infof("the same fingerprint at another member means the same room; --yes records that you have compared")
		return nil
	}
	return k.ConfirmRoom(s)
}

func roomGrantCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var name string
	var first uint64
	return &cli.Command{
		Name: "grant", ArgsUsage: "ROOM USER", Usage: "let a member read messages from before they joined",
		Description: "Owners. Gives the member the keys of all epochs they were not in, as far as you have them.\n\n" +
			"   unibusctl room grant vault dave --from-epoch 3",
		Flags: []cli.Flag{&cli.Uint64Flag{
			Name: "from-epoch", Value: 1, Usage: "the first `EPOCH` that they may read",
			Destination: &first,
		}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.StringArg(&name)),
		Action: func(c *cli.Context) error {
			return withKeysForUser(c.Context, a, name, func(ctx context.Context, k *client.Keys, user bus.UserKey) error {
				n, err := k.Grant(ctx, id, user, first)
				if err != nil {
					return err
				}
				return a.PrintResult(map[string]any{"room": id, "sign_pub": user, "epochs": n},
					"%s has the keys of %d more epochs of room %s", name, n, id)
			})
		},
	}
}

func roomAppointCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var name string
	return &cli.Command{
		Name: "appoint", ArgsUsage: "ROOM USER", Usage: "as an admin, appoint an owner when all owners are lost",
		Description: "Prints an appointment for the new owner, who runs room rekey --appointment. You learn no key.\n" +
			"Only members who trust you as an admin (join --admin, user verify --admin) accept it. All members\n" +
			"are told of it.\n\n" +
			"   unibusctl room add vault bob --role owner\n   unibusctl room appoint vault bob",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.StringArg(&name)),
		Action: func(c *cli.Context) error {
			return withKeysForUser(c.Context, a, name, func(ctx context.Context, k *client.Keys, user bus.UserKey) error {
				text, err := k.Appoint(ctx, id, user)
				if err != nil {
					return err
				}
				if !a.JSON {
					a.Infof("the new owner runs: %s", bus.Command("unibusctl room rekey %s --appointment %s", id, text))
				}
				return a.PrintResult(map[string]any{"room": id, "sign_pub": user, "appointment": text}, "%s", text)
			})
		},
	}
}

// withKeysForUser is like WithKeys, but also resolves name, a handle or key, and passes that user's key to do.
func withKeysForUser(ctx context.Context, a *cmdutil.App, name string, do func(ctx context.Context, k *client.Keys, user bus.UserKey) error) error {
	return cmdutil.WithKeys(ctx, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
		user, err := k.Resolve(ctx, name)
		if err != nil {
			return err
		}
		return do(ctx, k, user)
	})
}

// rekeyIfNeeded creates the first key of an encrypted room, or rotates it after a member has left. If the caller cannot
// do that, it prints a warning, and the change still succeeds.
func rekeyIfNeeded(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID) {
	k, err := keysIfEncrypted(ctx, a, b, id)
	if err == nil && k != nil {
		err = k.RekeyIfNeeded(ctx, id)
	}
	warnRekeyFailed(a, id, err)
}

// keysIfEncrypted returns the caller's keys if the room is encrypted and the caller is a member, and nil otherwise.
func keysIfEncrypted(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID) (*client.Keys, error) {
	api, ok := b.(*client.Client)
	if !ok {
		return nil, nil // --direct has no identity; an owner who is online makes the key
	}
	r, err := api.RoomInfo(ctx, id)
	if bus.CodeOf(err) == bus.NotFound { // the caller has left the room, or made it for another user
		return nil, nil
	}
	if err != nil || !r.Encrypted {
		return nil, err
	}
	m, err := cmdutil.NewMemberClient(a, api)
	if err != nil {
		return nil, err
	}
	if _, err = m.Keys.PublishEncryptionKey(ctx); err != nil {
		warnRekeyFailed(a, id, err)
		return nil, nil // the change itself is still made
	}
	cmdutil.InheritRooms(ctx, a, m)
	return m.Keys, nil
}

// warnRekeyFailed prints a warning and the next command if err, the result of a rekey, is not nil.
func warnRekeyFailed(a *cmdutil.App, id bus.RoomID, err error) {
	if err != nil {
		a.Infof("the room's key was not changed: %s", term.OneLine(err.Error()))
		a.Infof("an owner runs: %s", bus.Command("unibusctl room rekey %s", id))
	}
}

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
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/wording"
)

type roomRekeyOptions struct {
	room  bus.RoomID
	admit []string
	client.RekeyOptions
}

func roomRekeyCommand(a *cmdutil.App) *cli.Command {
	var o roomRekeyOptions
	return &cli.Command{
		Name: "rekey", ArgsUsage: "ROOM", Usage: "rotate an encrypted room's key if needed",
		Description: "Creates a new encryption key if the room needs one, for example after a member has left. You must own\n" +
			"the room.\n\n" +
			"The new key is only given to current members who are on the member list that the room's owners have signed. This prevents a " +
			"compromised server from adding someone who would then get the key. To give the key to a member who isn't on that list yet, " +
			"specify them with --admit.\n\n" +
			"   unibusctl room rekey vault\n" +
			"   unibusctl room rekey vault --admit bob --admit carol:reader",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{
				Name:   "admit",
				Usage:  "also give the key to `USER[:ROLE]`, or promote them to ROLE; without ROLE they keep their current role",
				Action: cmdutil.ParseIntoList(&o.admit, cmdutil.ParseString),
			},
			&cli.BoolFlag{Name: "force", Usage: "rotate the key even if the room doesn't need a new one", Destination: &o.Force},
			&cli.StringFlag{
				Name:   "appointment",
				Usage:  "become an owner with the `uba_...` token that a trusted admin created with room appoint",
				Action: cmdutil.ParseInto(&o.Appointment, client.ParseAppointment),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, keys *client.Keys, api *client.Client) error {
				for _, s := range o.admit {
					admission, err := resolveAdmission(ctx, keys, api, o.room, s)
					if err != nil {
						return err
					}
					o.Admit = append(o.Admit, admission)
				}

				result, err := keys.Rekey(ctx, o.room, o.RekeyOptions)
				if err != nil {
					return err
				}
				return printRekeyResult(a, result)
			})
		},
	}
}

// resolveAdmission parses arg, which is USER[:ROLE], into an admission to the encrypted room id. If ROLE is omitted, it
// uses the user's current role in the room.
func resolveAdmission(ctx context.Context, keys *client.Keys, api *client.Client, id bus.RoomID, arg string) (client.Admission, error) {
	name, roleName, hasRole := strings.Cut(arg, ":")
	user, err := keys.Resolve(ctx, name)
	if err != nil {
		return client.Admission{}, err
	}
	if hasRole {
		role, err := bus.ParseRoomRole(roleName)
		return client.Admission{User: user, Role: role}, err
	}

	members, err := api.Members(ctx, id, false /* include former members */)
	if err != nil {
		return client.Admission{}, err
	}
	for _, m := range members {
		if m.SignPub == user {
			return client.Admission{User: user, Role: m.Role}, nil
		}
	}
	return client.Admission{}, bus.E(bus.NotFound, "%s is not a member of room %s", name, id).
		WithHint("unibusctl room add %s %s --role reader", id, name)
}

// printRekeyResult prints the outcome of `room rekey`: the room's epoch (key generation), and who was added, removed or
// given another role.
func printRekeyResult(a *cmdutil.App, result client.RekeyResult) error {
	if a.JSON {
		return a.Print(result, nil)
	}
	if result.Already {
		what := fmt.Sprintf("already_so: room %s needs no other key; epoch %d, %s",
			result.Room, result.Epoch, wording.Pluralize(result.Members, "member"))
		return a.Printf("%s", cmdutil.FormatWhat(a, what))
	}

	a.Printf("room %s has epoch %d, of %s", result.Room, result.Epoch, wording.Pluralize(result.Members, "member"))
	for _, change := range result.Changes {
		switch {
		case change.Was == "":
			a.Infof("  in:  %s as %s", change.User, change.Now)
		case change.Now == "":
			a.Infof("  out: %s", change.User)
		default:
			a.Infof("  now: %s is %s, was %s", change.User, change.Now, change.Was)
		}
	}
	return nil
}

func roomCheckCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	return &cli.Command{
		Name: "check", ArgsUsage: "[ROOM]", Usage: "find encrypted rooms that need a new key",
		Description: "Checks whether ROOM, or any of your encrypted rooms, needs a new encryption key. You can use the exit\n" +
			"code for monitoring.\n\n" +
			"Code 0 means that no action is needed. Code 1 means that a member is waiting for the room's key, or that\n" +
			"an admin appointed an owner (review this with `unibusctl room verify`). Code 2 means that a room needs a\n" +
			"new key. Code 3 means that the check couldn't be completed.\n\n" +
			"   unibusctl room check",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error { return runRoomCheck(c.Context, a, room) },
	}
}

// runRoomCheck checks whether an encrypted room needs a new key, and reports the result with a Nagios exit code. If
// onlyRoom is empty, it checks all of the user's active encrypted rooms.
func runRoomCheck(ctx context.Context, a *cmdutil.App, onlyRoom bus.RoomID) error {
	var statuses []client.RoomKeyStatus
	err := cmdutil.WithKeys(ctx, a, func(ctx context.Context, keys *client.Keys, api *client.Client) (err error) {
		statuses, err = readKeyStatuses(ctx, keys, api, onlyRoom)
		return err
	})
	if bus.CodeOf(err) == bus.Unavailable {
		return &diag.CheckResult{Code: int(diag.Unknown), Line: "UNKNOWN: " + wording.OneLine(err.Error())}
	}
	if err != nil {
		return err
	}

	severity, summary := assessRoomKeys(statuses)
	label := map[diag.Severity]string{diag.OK: "OK", diag.Warning: "WARNING", diag.Critical: "CRITICAL"}[severity]
	return a.ReportCheck(map[string]any{"rooms": statuses}, int(severity), label+": "+wording.OneLine(summary))
}

// readKeyStatuses returns the key status of onlyRoom or, if that is empty, of all the user's active encrypted rooms.
func readKeyStatuses(ctx context.Context, keys *client.Keys, api *client.Client, onlyRoom bus.RoomID) ([]client.RoomKeyStatus, error) {
	if onlyRoom != "" {
		status, err := keys.RoomStatus(ctx, onlyRoom)
		return []client.RoomKeyStatus{status}, err
	}

	rooms, err := api.AllRooms(ctx, bus.RoomQuery{})
	if err != nil {
		return nil, err
	}
	statuses := []client.RoomKeyStatus{}
	for _, r := range rooms {
		if !r.Encrypted || r.Status != bus.RoomActive {
			continue
		}
		status, err := keys.RoomStatus(ctx, r.Room)
		if err != nil {
			return nil, err
		}
		statuses = append(statuses, status)
	}
	return statuses, nil
}

// assessRoomKeys returns the severity of the worst finding about the rooms' keys, and a summary of all findings.
func assessRoomKeys(statuses []client.RoomKeyStatus) (worst diag.Severity, summary string) {
	var findings []string
	for _, status := range statuses {
		switch {
		case status.RekeyRequired:
			worst = diag.Critical
			findings = append(findings, fmt.Sprintf("%s needs another key (%s)", status.Room, formatRekeyReasons(status)))
		case len(status.Waiting) > 0:
			worst = max(worst, diag.Warning)
			findings = append(findings, fmt.Sprintf("in %s %d wait to be admitted", status.Room, len(status.Waiting)))
		case len(status.Appointed) > 0:
			worst = max(worst, diag.Warning)
			findings = append(findings, fmt.Sprintf("%s has an owner whom an admin has appointed", status.Room))
		}
	}

	if len(findings) == 0 {
		return diag.OK, fmt.Sprintf("%d encrypted rooms", len(statuses))
	}
	return worst, strings.Join(findings, "; ")
}

// formatRekeyReasons lists why a room needs a new key. A reason that concerns a user begins with the start of that
// user's key.
func formatRekeyReasons(s client.RoomKeyStatus) string {
	var out []string
	for _, reason := range s.Why {
		if reason.User == nil {
			out = append(out, string(reason.Why))
			continue
		}
		out = append(out, fmt.Sprintf("%s %s", reason.User.NKey()[:8], reason.Why))
	}
	return strings.Join(out, ", ")
}

func roomVerifyCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var accept bool
	return &cli.Command{
		Name: "verify", ArgsUsage: "ROOM", Usage: "show the fingerprint of a room's member list",
		Description: "Use this to check that nobody has tampered with an encrypted room's member list. Compare the fingerprint\n" +
			"with another member, by phone or in person. If they match, you both see the same member list and\n" +
			"history.\n\n" +
			"Then run the command again with --yes to record that you compared them.\n\n" +
			"   unibusctl room verify vault",
		Flags: []cli.Flag{&cli.BoolFlag{
			Name:  "accept",
			Usage: "accept an older member list from the servers after a backup was restored", Destination: &accept,
		}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
				return verifyRoom(ctx, a, k, id, accept)
			})
		},
	}
}

// verifyRoom prints the fingerprint of an encrypted room's member list, for comparing with another member. With --yes,
// it records that the user has compared it. accept is the --accept flag.
func verifyRoom(ctx context.Context, a *cmdutil.App, keys *client.Keys, id bus.RoomID, accept bool) error {
	// With --accept, forget the member list seen so far, so that an older one from a restored backup isn't rejected.
	if accept {
		if err := keys.ForgetRoom(ctx, id); err != nil {
			return err
		}
	}

	status, err := keys.RoomStatus(ctx, id)
	if err != nil {
		return err
	}
	if status.Epoch == 0 && accept { // the restored backup is older than the room
		return a.PrintResult(status, "Accepted that room %s has no encryption key. To make one, its creator runs: %s",
			id, bus.Command("unibusctl room rekey %s", id))
	}
	if status.Epoch == 0 {
		return bus.E(bus.Conflict, "room %s has no encryption key yet", id).WithHint("ask the room's creator to run: unibusctl room rekey %s", id)
	}

	if err := a.Print(status, func(t table.Writer) {
		t.AppendRows([]table.Row{
			{"room", status.Room},
			{"epoch", status.Epoch},
			{cmdutil.LabelForOutput(a, "number", "fingerprint"), status.Number},
			{"members", status.Members},
			{"signed by", status.Signer.NKey()},
			{"we have its key", status.HasKey},
			{"compared", cmdutil.FormatVerifiedAt(status.Verified)},
		})
		for _, appointment := range status.Appointed {
			t.AppendRow(table.Row{
				"appointed by an admin",
				fmt.Sprintf("%s, at %s by %s", appointment.Owner.NKey(), wording.FormatTime(&appointment.At), appointment.Admin.NKey()),
			})
		}
	}); err != nil {
		return err
	}

	if !a.Yes {
		a.Infof("compare this fingerprint with another member's. If they match, you both see the same member list: run again with --yes to record that")
		return nil
	}
	return keys.ConfirmRoom(status)
}

func roomGrantCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var username string
	var firstEpoch uint64
	return &cli.Command{
		Name: "grant", ArgsUsage: "ROOM USER", Usage: "let a member read messages from before they joined",
		Description: "Gives a member the earlier keys of an encrypted room. You must own the room, and can share only keys\n" +
			"that you have yourself.\n\n" +
			"Each key rotation starts a new numbered period, called an epoch. To limit how far back the member can\n" +
			"read, use --from-epoch.\n\n" +
			"   unibusctl room grant vault dave --from-epoch 3",
		Flags: []cli.Flag{&cli.Uint64Flag{
			Name: "from-epoch", Value: 1, Usage: "the first `EPOCH` that the member may read",
			Destination: &firstEpoch,
		}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.StringArg(&username)),
		Action: func(c *cli.Context) error {
			if cmdutil.IsAttended(a) {
				warning := "earlier keys can't be taken back, even by removing the member"
				if err := confirmWarnings(a, []string{warning}, fmt.Sprintf("let %s read earlier messages and files of room %s?", username, id)); err != nil {
					return err
				}
			}
			return withKeysForUser(c.Context, a, username, func(ctx context.Context, k *client.Keys, user bus.UserKey) error {
				granted, err := k.Grant(ctx, id, user, firstEpoch)
				if err != nil {
					return err
				}
				return a.PrintResult(map[string]any{"room": id, "sign_pub": user, "epochs": granted},
					"%s has the keys of %d more epochs of room %s", username, granted, id)
			})
		},
	}
}

func roomAppointCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var name string
	return &cli.Command{
		Name: "appoint", ArgsUsage: "ROOM USER", Usage: "appoint an owner for an encrypted room that lost its owners",
		Description: "Use this as an admin when none of an encrypted room's owners is available. It prints a token, which the\n" +
			"new owner passes to `unibusctl room rekey ROOM --appointment TOKEN`. You don't get the room's key.\n\n" +
			"All members are told about the appointment. Their clients accept it only if they have marked you as a\n" +
			"trusted admin, with the --admin flag of `unibusctl join` or `unibusctl user verify`.\n\n" +
			"   unibusctl room add vault bob --role owner\n" +
			"   unibusctl room appoint vault bob",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.StringArg(&name)),
		Action: func(c *cli.Context) error {
			return withKeysForUser(c.Context, a, name, func(ctx context.Context, k *client.Keys, user bus.UserKey) error {
				token, err := k.Appoint(ctx, id, user)
				if err != nil {
					return err
				}
				if !a.JSON {
					a.Infof("ask the new owner to run: %s", bus.Command("unibusctl room rekey %s --appointment %s", id, token))
				}
				return a.PrintResult(map[string]any{"room": id, "sign_pub": user, "appointment": token}, "%s", token)
			})
		},
	}
}

// withKeysForUser is like WithKeys, but also resolves name, a username or key, and passes that user's key to do.
func withKeysForUser(ctx context.Context, a *cmdutil.App, name string, do func(ctx context.Context, k *client.Keys, user bus.UserKey) error) error {
	return cmdutil.WithKeys(ctx, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
		user, err := k.Resolve(ctx, name)
		if err != nil {
			return err
		}
		return do(ctx, k, user)
	})
}

// rekeyIfNeeded creates the first key of an encrypted room, or rotates it after a member has left. If that fails, it
// only prints a warning, so that the caller's membership change still succeeds.
func rekeyIfNeeded(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID) {
	k, err := keysIfEncrypted(ctx, a, b, id)
	if err == nil && k != nil {
		err = k.RekeyIfNeeded(ctx, id)
	}
	warnRekeyFailed(a, id, err)
}

// keysIfEncrypted returns the user's encryption keys if the room is encrypted and the user can see it, and nil
// otherwise. For such a room it first publishes the user's public encryption key, and takes over the rooms of their
// previous key, if any. If publishing fails, it warns and returns nil.
func keysIfEncrypted(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID) (*client.Keys, error) {
	api, ok := b.(*client.Client)
	if !ok {
		return nil, nil // --direct has no identity, so an owner who is online will create the key
	}

	r, err := api.RoomInfo(ctx, id)
	if bus.CodeOf(err) == bus.NotFound { // the user has left the room, or created it for someone else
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
		return nil, nil // the caller's change can still be made
	}
	cmdutil.InheritRooms(ctx, a, m)
	return m.Keys, nil
}

// warnRekeyFailed prints a warning and the next command if err, the result of a rekey, is not nil.
func warnRekeyFailed(a *cmdutil.App, id bus.RoomID, err error) {
	if err != nil {
		a.Infof("the room's key was not changed: %s", wording.OneLine(err.Error()))
		a.Infof("ask a room owner to run: %s", bus.Command("unibusctl room rekey %s", id))
	}
}

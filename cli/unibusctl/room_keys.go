package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/sig"
	"unibus.internal/cli/unibusctl/internal/term"
)

// trustSuffix is appended to the identity path to name the file with its pinned keys. That file is next to the seed,
// because it needs the same protection.
const trustSuffix = ".trust"

// trustFile returns the path of the file with the identity's pinned keys: the value of --trust, or else a file next to the
// identity. A profile's trust file is used only together with that profile's identity. It is empty for a credential without
// --trust.
func trustFile(a *app) string {
	if a.usesCredentialKey() {
		return a.settings.trust
	}
	if from := a.settingSource("trust"); from != a.settingSource("identity") && strings.HasPrefix(from, "profile ") {
		return a.settings.identity + trustSuffix
	}
	return cmp.Or(a.settings.trust, a.settings.identity+trustSuffix)
}

// newRoomKeys returns the manager of an identity's keys for encrypted rooms. It prints security warnings to stderr.
func newRoomKeys(a *app, api *client.Client, id seal.Identity, trust string) (*client.Keys, error) {
	store := client.FileTrust(trust)
	if trust == "" {
		store = noTrustFile{}
	}
	return client.NewKeys(client.KeysConfig{
		API: api, Identity: id, Trust: store, Now: a.Now,
		OnAlert: newAlertPrinter(a),
	})
}

// memberClient holds the API client, identity and room keys of the --identity user.
type memberClient struct {
	api  *client.Client
	id   *sig.Identity
	keys *client.Keys // keys of encrypted rooms
}

func newMemberClient(a *app, api *client.Client) (m memberClient, err error) {
	m.api = api
	if m.id, err = a.signer(); err == nil {
		m.keys, err = newRoomKeys(a, api, m.id, trustFile(a))
	}
	return m, err
}

// withMemberClient calls do with a client that acts as the --identity user. With --direct it instead returns a usage error
// that gives why as the reason.
func withMemberClient(a *app, why string, do func(m memberClient) error) error {
	if a.settings.direct {
		return &term.UsageError{Problem: why + ": leave --direct out", Next: a.Command}
	}
	api, err := a.openAPI()
	if err != nil {
		return err
	}
	defer api.Close()
	m, err := newMemberClient(a, api)
	if err != nil {
		return err
	}
	return do(m)
}

// withKeys calls do with the --identity user's keys for encrypted rooms. It first publishes the user's public encryption key,
// so that others can admit the user to such rooms.
func withKeys(ctx context.Context, a *app, do func(ctx context.Context, k *client.Keys, api *client.Client) error) error {
	return withMemberClient(a, "keys belong to members, and go over the API", func(m memberClient) error {
		ctx, cancel := a.WithTimeout(ctx, term.ChangeTimeout)
		defer cancel()
		if _, err := m.keys.PublishEncryptionKey(ctx); err != nil {
			return err
		}
		inheritRooms(ctx, a, m)
		return do(ctx, m.keys, m.api)
	})
}

type roomRekeyOptions struct {
	room  bus.RoomID
	admit []string
	client.RekeyOptions
}

func roomRekeyCommand(a *app) *cli.Command {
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
				Action: parseIntoList(&o.admit, parseString),
			},
			&cli.BoolFlag{Name: "force", Usage: "also if the room needs no other key", Destination: &o.Force},
			&cli.StringFlag{
				Name:   "appointment",
				Usage:  "`uba_...` by which a trusted admin made you owner (room appoint)",
				Action: skipIfEmpty(parseInto(&o.Appointment, client.ParseAppointment)),
			},
		},
		Before: parseArgs(parseInto(&o.room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return withKeys(c.Context, a, func(ctx context.Context, k *client.Keys, api *client.Client) error {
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

func printRekeyResult(a *app, done client.RekeyResult) error {
	if a.JSON {
		return a.Print(done, nil)
	}
	if done.Already {
		a.Reportf("already_so: room %s needs no other key; epoch %d, %d members", done.Room, done.Epoch, done.Members)
		return nil
	}
	a.Reportf("room %s has epoch %d, of %d members", done.Room, done.Epoch, done.Members)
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

func roomCheckCommand(a *app) *cli.Command {
	var only bus.RoomID
	return &cli.Command{
		Name: "check", ArgsUsage: "[ROOM]", Usage: "find encrypted rooms that need a new key",
		Description: "Your encrypted rooms, or ROOM. Exit code for a monitoring system: 0 all is well, 1 somebody\n" +
			"waits to be admitted, or an admin has appointed an owner (room verify), 2 a room needs another\n" +
			"key, 3 it cannot be said.\n\n   unibusctl room check",
		Before: parseArgs(parseInto(&only, bus.ParseRoomID)),
		Action: func(c *cli.Context) error { return runRoomCheck(c.Context, a, only) },
	}
}

func runRoomCheck(ctx context.Context, a *app, only bus.RoomID) error {
	list := []client.RoomKeyStatus{}
	err := withKeys(ctx, a, func(ctx context.Context, k *client.Keys, api *client.Client) error {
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

func roomVerifyCommand(a *app) *cli.Command {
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
		Before: parseArgs(parseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return withKeys(c.Context, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
				return verifyRoom(ctx, a, k, id, accept)
			})
		},
	}
}

func verifyRoom(ctx context.Context, a *app, k *client.Keys, id bus.RoomID, accept bool) error {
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
			{labelForOutput(a, "number", "fingerprint"), s.Number},
			{"members", s.Members},
			{"signed by", s.Signer.NKey()},
			{"we have its key", s.HasKey},
			{"compared", formatVerifiedAt(s.Verified)},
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

func formatVerifiedAt(at *time.Time) string {
	if at == nil {
		return "never"
	}
	return term.FormatTime(at)
}

func roomGrantCommand(a *app) *cli.Command {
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
		Before: parseArgs(parseInto(&id, bus.ParseRoomID), stringArg(&name)),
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

func roomAppointCommand(a *app) *cli.Command {
	var id bus.RoomID
	var name string
	return &cli.Command{
		Name: "appoint", ArgsUsage: "ROOM USER", Usage: "as an admin, appoint an owner when all owners are lost",
		Description: "Prints an appointment for the new owner, who runs room rekey --appointment. You learn no key.\n" +
			"Only members who trust you as an admin (join --admin, user verify --admin) accept it. All members\n" +
			"are told of it.\n\n" +
			"   unibusctl room add vault bob --role owner\n   unibusctl room appoint vault bob",
		Before: parseArgs(parseInto(&id, bus.ParseRoomID), stringArg(&name)),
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

// withKeysForUser is like withKeys, but also resolves name, a handle or key, and passes that user's key to do.
func withKeysForUser(ctx context.Context, a *app, name string, do func(ctx context.Context, k *client.Keys, user bus.UserKey) error) error {
	return withKeys(ctx, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
		user, err := k.Resolve(ctx, name)
		if err != nil {
			return err
		}
		return do(ctx, k, user)
	})
}

type userVerifyOptions struct {
	user                 string
	accept, trustAsAdmin bool
}

// userVerifyCommand returns the command by which two users compare their keys.
func userVerifyCommand(a *app) *cli.Command {
	var o userVerifyOptions
	return &cli.Command{
		Name: "verify", ArgsUsage: "USER", Usage: "compare key fingerprints with another user",
		Description: "Both of you run it, each with the other's name, and compare the fingerprint by voice or in person.\n" +
			"--yes records that you have. A name that meant another key before is refused everywhere until\n" +
			"--accept says that the new one is right.\n\n   unibusctl user verify alice",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "accept", Usage: "the name means this key from now on", Destination: &o.accept},
			&cli.BoolFlag{Name: "admin", Usage: "trust them to appoint owners of rooms, too", Destination: &o.trustAsAdmin},
		},
		Before: parseArgs(parseInto(&o.user, parseUserName)),
		Action: func(c *cli.Context) error {
			return withKeys(c.Context, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
				return verifyUser(ctx, a, k, o)
			})
		},
	}
}

func verifyUser(ctx context.Context, a *app, k *client.Keys, o userVerifyOptions) error {
	n, err := k.Fingerprint(ctx, o.user)
	if err != nil {
		return err
	}
	if err := a.Print(n, func(t table.Writer) {
		t.AppendRows([]table.Row{
			{"user", o.user},
			{"key", n.NKey},
			{labelForOutput(a, "number", "fingerprint"), n.Number},
			{"compared", formatVerifiedAt(n.Verified)},
			{"trusted admin", n.Admin},
		})
		if n.Was != nil {
			t.AppendRow(table.Row{"was", n.Was.NKey()})
		}
	}); err != nil {
		return err
	}
	switch {
	case n.Was != nil && !o.accept:
		return bus.E(bus.Forbidden, "%s had another key before: it is a new one, or somebody impersonates them", o.user).
			WithHint("compare the fingerprint, then: unibusctl user verify %s --accept --yes", o.user)
	case !a.Yes && !o.accept && !o.trustAsAdmin:
		a.Infof("the same fingerprint at their end means that each has the other's true key; --yes records that you have compared")
		return nil
	}
	if err := a.Confirm(fmt.Sprintf("is the fingerprint at %s's end %s?", o.user, n.Number)); err != nil {
		return err
	}
	return k.Confirm(o.user, n.User, o.trustAsAdmin)
}

// rekeyIfNeeded creates the first key of an encrypted room, or rotates it after a member has left. If the caller cannot
// do that, it prints a warning, and the change still succeeds.
func rekeyIfNeeded(ctx context.Context, a *app, b backend, id bus.RoomID) {
	k, err := keysIfEncrypted(ctx, a, b, id)
	if err == nil && k != nil {
		err = k.RekeyIfNeeded(ctx, id)
	}
	warnRekeyFailed(a, id, err)
}

// keysIfEncrypted returns the caller's keys if the room is encrypted and the caller is a member, and nil otherwise.
func keysIfEncrypted(ctx context.Context, a *app, b backend, id bus.RoomID) (*client.Keys, error) {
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
	m, err := newMemberClient(a, api)
	if err != nil {
		return nil, err
	}
	if _, err = m.keys.PublishEncryptionKey(ctx); err != nil {
		warnRekeyFailed(a, id, err)
		return nil, nil // the change itself is still made
	}
	inheritRooms(ctx, a, m)
	return m.keys, nil
}

// warnRekeyFailed prints a warning and the next command if err, the result of a rekey, is not nil.
func warnRekeyFailed(a *app, id bus.RoomID, err error) {
	if err != nil {
		a.Infof("the room's key was not changed: %s", term.OneLine(err.Error()))
		a.Infof("an owner runs: %s", bus.Command("unibusctl room rekey %s", id))
	}
}

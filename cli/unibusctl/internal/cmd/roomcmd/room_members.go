package roomcmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/memberloss"
	"unibus.internal/cli/unibusctl/internal/term"
)

type roomAddOptions struct {
	room      bus.RoomID
	users     []string
	role      bus.RoomRole
	roleIsSet bool              // whether --role was given; otherwise a member keeps their role
	expires   *cmdutil.Deadline // nil without --expires
	topics    cmdutil.TopicFlags
	allTopics bool
	dryRun    bool
}

// roomAddCommand returns the "room add" command.
func roomAddCommand(a *cmdutil.App) *cli.Command {
	var o roomAddOptions
	return &cli.Command{
		Name: "add", ArgsUsage: "ROOM USER...", Usage: "add a user to a room, or change their role in it",
		Description: "Gives each USER access to the room, or changes the role of an existing member.\n\n" +
			"If you are an admin, the user becomes a member immediately. If you are a room owner, they get an\n" +
			"invitation to accept with `unibusctl room accept`. In an encrypted room, they then receive the key as\n" +
			"soon as an owner is online. An owner can add the same user at most three times in ten minutes.\n\n" +
			"For temporary access, use --expires. When it expires, the user returns to their permanent role, or\n" +
			"leaves the room if they had none. A temporary role must be higher than the permanent one. To make a\n" +
			"temporary or single sign-on membership permanent, use --expires never.\n\n" +
			"To limit a member to certain topics, use --subscribe and --publish. These flags replace all previous topic limits: with " +
			"only --subscribe the member can't publish, and with only --publish they can't subscribe. If you set neither flag, the user " +
			"keeps any topic limits they had in this room, even if they have since left it. To add a former member back with new limits, " +
			"you must also set --role.\n\n" +
			"To see each user's access before and after without changing it, add --dry-run.\n\n" +
			"Several users are changed one at a time. If an outage stops the command partway, it lists the unchanged users, so " +
			"run it again for them.\n\n" +
			"   unibusctl room add ops alice --role writer\n" +
			"   unibusctl room add oncall bob --role writer --expires 8h\n" +
			"   unibusctl room add fleet web-1 --subscribe 'cmd.{handle}.>'",
		Flags: slices.Concat([]cli.Flag{
			&cli.StringFlag{
				Name: "role", Value: string(bus.Writer),
				Usage:  "`reader|writer|owner`; an existing member keeps their role if you omit this",
				Action: cmdutil.ParseInto(&o.role, bus.ParseRoomRole),
			},
			&cli.StringFlag{
				Name:   "expires",
				Usage:  "when the role expires: a `TIME`, a duration (8h, 3d) or never",
				Action: cmdutil.ParseIntoNew(&o.expires, a.ParseDeadlineOrNever),
			},
		}, o.topics.Flags(), []cli.Flag{
			&cli.BoolFlag{Name: "all-topics", Usage: "remove the topic limits set by --subscribe and --publish", Destination: &o.allTopics},
			term.DryRunFlag(&o.dryRun),
		}),
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.room, bus.ParseRoomID), cmdutil.AppendArg(&o.users, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			o.roleIsSet = c.IsSet("role")
			if o.allTopics && o.topics.Permissions() != nil {
				return clierr.Usagef("--all-topics can't be combined with --subscribe or --publish")
			}

			if o.dryRun {
				return printRoomAddPlan(c.Context, a, o)
			}
			if err := checkRoomAdd(c.Context, a, o); err != nil {
				return err
			}
			if err := confirmRoomAdd(c.Context, a, o); err != nil {
				return err
			}
			return changeMembers(c.Context, a, o.room, o.users, func(ctx context.Context, b cmdutil.Backend, user string) (bus.Change, error) {
				return runRoomAdd(ctx, a, b, user, o)
			})
		},
	}
}

// runRoomAdd makes the change of `room add` for one user.
func runRoomAdd(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string, o roomAddOptions) (bus.Change, error) {
	request, err := buildMemberRequest(ctx, a, b, user, o)
	if err != nil {
		return bus.Change{}, err
	}

	// Only a permanent role below owner can demote a permanent owner. A temporary role leaves the permanent one in place.
	if o.roleIsSet && request.grant.ExpiresAt == nil && o.role != bus.Owner {
		if err := confirmIfLastOwner(a, request.ownersAndUser, o.room, user); err != nil {
			return bus.Change{}, err
		}
	}

	return addMember(ctx, a, b, o.room, user, request.grant)
}

// memberRequest is what `room add` asks of the cluster for one user, and the memberships that it is based on.
type memberRequest struct {
	grant         bus.MemberGrant
	ownersAndUser []bus.MemberInfo // nil if they weren't looked up
}

// buildMemberRequest works out the role, expiry and topics that `room add` requests for a user. Without --role, a member
// keeps their role, and also their expiry unless --expires is set. Anybody else gets the default role.
func buildMemberRequest(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string, o roomAddOptions) (r memberRequest, err error) {
	r.grant = bus.MemberGrant{Role: o.role /* --role, or the default */, Topics: o.topics.Permissions(), AllTopics: o.allTopics}
	if o.expires != nil {
		if r.grant.ExpiresAt, err = o.expires.ResolveTime(ctx, a, b); err != nil {
			return r, err
		}
		r.grant.Replace = r.grant.ExpiresAt == nil // --expires never

		if o.roleIsSet && r.grant.ExpiresAt != nil { // there is nothing to fill in, and no owner to demote
			return r, r.grant.Topics.Validate(r.grant.Role)
		}
	}

	// A failed lookup can be ignored if the role is known, or if the cluster will reject the change too, with a better
	// error. Otherwise, falling back on the default role could turn a reader into a permanent writer.
	r.ownersAndUser, err = cmdutil.OwnersAndUser(ctx, b, o.room, user, true /* include former members */)
	if err != nil && !o.roleIsSet && !cmdutil.IsRejection(err) {
		return r, err
	}
	if err := o.checkOmittedRole(r.ownersAndUser, user, r.grant.ExpiresAt); err != nil {
		return r, err
	}

	if current := cmdutil.FindMember(r.ownersAndUser, user); current.Role != "" && !o.roleIsSet {
		r.grant.Role = current.Role
		if o.expires == nil {
			r.grant.ExpiresAt = current.ExpiresAt
		}
	}
	return r, r.grant.Topics.Validate(r.grant.Role)
}

// addMember adds a user to a room. In an encrypted room it also shares the room key, or prints who must do so.
func addMember(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID, user string, grant bus.MemberGrant) (bus.Change, error) {
	keys, err := keysIfEncrypted(ctx, a, b, id)
	if err != nil {
		return bus.Change{}, err
	}
	if keys == nil {
		return b.AdmitMember(ctx, id, user, grant)
	}

	result, err := keys.Admit(ctx, id, user, grant)

	// result.Keyless is the reason why the user couldn't be given the room's key, or nil.
	switch {
	case err != nil:
	case !result.Change.Invited: // the user became a member immediately
		warnRekeyFailed(a, id, result.Keyless)
	case result.Keyless == nil:
		a.Infof("after accepting the invitation, the user gets the room's key as soon as an owner is online")
	default:
		if bus.CodeOf(result.Keyless) != bus.Forbidden { // Forbidden is already explained, by a key alert or by the next line
			a.Warn(result.Keyless)
		}
		a.Infof("after the user accepts the invitation, a room owner must run: %s", cmdutil.RekeyAdmitCommand(id, user))
	}
	return result.Change, err
}

// roomRemoveCommand returns the "room remove" command.
func roomRemoveCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var users []string
	return &cli.Command{
		Name: "remove", ArgsUsage: "ROOM USER...", Usage: "remove a user from a room",
		Description: "Removes each USER's access to the room. To remove yourself, use `unibusctl room leave`.\n\n" +
			"   unibusctl room remove ops alice",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.AppendArg(&users, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			if len(users) > 1 {
				err := a.ReadBackend(c.Context, func(ctx context.Context, b cmdutil.Backend) error { return checkUsersExist(ctx, a, b, id, users) })
				if err != nil {
					return err
				}
			}

			question := fmt.Sprintf("remove %s from room %s?", strings.Join(users, ", "), id)
			if err := confirmMemberChanges(c.Context, a, id, users, noAccess, question); err != nil {
				return err
			}
			return changeMembers(c.Context, a, id, users, func(ctx context.Context, b cmdutil.Backend, user string) (bus.Change, error) {
				change, err := removeMember(ctx, a, b, id, user)
				if err == nil {
					rekeyIfNeeded(ctx, a, b, id) // an encrypted room needs a key that the removed user doesn't know
				}
				return change, err
			})
		},
	}
}

// removeMember removes a user from a room. It asks for confirmation if the user is the last owner.
func removeMember(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID, user string) (bus.Change, error) {
	// If the lookup fails, skip the confirmation, because the removal itself returns a better error.
	if members, err := cmdutil.OwnersAndUser(ctx, b, id, user, false /* include former members */); err == nil {
		if err := confirmIfLastOwner(a, members, id, user); err != nil {
			return bus.Change{}, err
		}
	}
	return b.RemoveMember(ctx, id, user)
}

// changeMembers calls changeOne for each user, to change their membership in room id. It continues after a change that
// was saved but not confirmed by all nodes, or that was rejected for that user alone. It returns the last error.
func changeMembers(
	parent context.Context, a *cmdutil.App, id bus.RoomID, users []string,
	changeOne func(ctx context.Context, b cmdutil.Backend, user string) (bus.Change, error),
) error {
	var lastErr error
	for i, user := range users {
		err := a.MakeChange(parent, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
			change, err := changeOne(ctx, b, user)
			if bus.CodeOf(err) == bus.NotFound && len(users) == 1 {
				err = addSwappedArgsHint(ctx, a, b, id, user, err)
			}
			return change, err
		})
		if err == nil {
			continue
		}

		if lastErr != nil {
			a.Warn(lastErr) // only the last error can be returned
		}
		lastErr = err

		isUnconfirmed := errors.As(err, new(*cmdutil.UnconfirmedError))
		isRejected := !isUnconfirmed && slices.Contains([]bus.Code{bus.Conflict, bus.Invalid}, bus.CodeOf(err))
		if isRejected && len(users) > 1 {
			a.WarnAlways("skipping one user's room membership update: the change of %s was refused by the cluster, so that user's "+
				"membership stays the same", user)
		}
		shouldContinue := (isUnconfirmed || isRejected) && parent.Err() == nil
		if remaining := users[i+1:]; !shouldContinue && len(remaining) > 0 {
			a.WarnAlways("the command stopped after an error for user %s, so these remaining users were not updated: %s", user, strings.Join(remaining, ", "))
			break
		}
	}
	return lastErr
}

// userStatusOf returns the user status to display for a room member. An active user whose access has expired is shown as
// "expired".
func userStatusOf(m bus.MemberInfo) string {
	if m.UserStatus == bus.Active && m.Expired {
		return cmdutil.StatusExpired
	}
	return string(m.UserStatus)
}

// confirmIfLastOwner asks for confirmation if user is the room's last permanent owner. Without an owner, only an admin
// can add members, and in an encrypted room nobody can create a key.
func confirmIfLastOwner(a *cmdutil.App, members []bus.MemberInfo, id bus.RoomID, user string) error {
	if owner, isOnly := memberloss.LastOwner(members); !isOnly || !cmdutil.MemberMatches(owner, user) {
		return nil
	}
	return a.Confirm(fmt.Sprintf("leave room %s without an owner? %s is its last permanent owner", id, user))
}

// checkUsersExist checks that every name in users is a valid target of `room add` or `room remove`, so that a command
// for several users fails before it changes anything.
func checkUsersExist(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID, users []string) error {
	members, err := b.Members(ctx, id, true /* include former members */)
	if err != nil {
		return err
	}

	isAdd := strings.HasSuffix(a.Command, " add")
	for _, user := range users {
		// A current or former member needs no lookup, except that only active users can be added.
		isKnown := slices.ContainsFunc(members, func(m bus.MemberInfo) bool {
			return cmdutil.MemberMatches(m, user) && (!isAdd || m.UserStatus == bus.Active)
		})
		if isKnown {
			continue
		}

		userInfo, err := b.User(ctx, user)
		_, roleErr := bus.ParseRoomRole(user)
		switch {
		case bus.CodeOf(err) == bus.NotFound && isAdd && roleErr == nil: // the name is a role, so the user probably forgot --role
			return &clierr.UsageError{
				Problem: fmt.Sprintf("there is no user %s, and nothing was changed: did you mean --role %s?", user, user),
				Next: bus.Command("%s %s %s --role %s", bus.ShellLiteral(a.Command), id,
					slices.DeleteFunc(slices.Clone(users), func(s string) bool { return s == user }), user),
			}
		case bus.CodeOf(err) == bus.NotFound:
			return bus.E(bus.NotFound, "there is no user %s, and nothing was changed", user).WithHint("unibusctl room members %s", id)
		case err != nil:
			return err
		case !isAdd:
			return bus.E(bus.NotFound, "%s is not a member of room %s, and nothing was changed", user, id).
				WithHint("unibusctl room members %s", id)
		case userInfo.Status != bus.Active:
			return bus.E(bus.Conflict, "user %s is %s, and nothing was changed", user, userInfo.Status).WithHint("unibusctl user show %s", user)
		case userInfo.DefaultAccount != "":
			return bus.E(bus.Conflict, "user %s has a default account (an application account that they log in to), so they can't join "+
				"rooms; nothing was changed", user).
				WithHint("unibusctl user set %s --no-default-account", user)
		}
	}
	return nil
}

// addSwappedArgsHint adds a hint to err, an error about a missing room, if the ROOM and USER arguments appear to be swapped.
func addSwappedArgsHint(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, id bus.RoomID, user string, err error) error {
	room, probeErr := bus.ParseRoomID(user)
	busErr := new(bus.Error)
	if probeErr != nil || !errors.As(err, &busErr) {
		return err
	}

	// The arguments look swapped if USER is the name of an existing room.
	if _, probeErr = b.Members(ctx, room, false /* include former members */); probeErr != nil {
		return err
	}
	return busErr.WithHint("%s %s %s: the room comes first", bus.ShellLiteral(a.Command), room, id)
}

// roomAcceptCommand returns the "room accept" command.
func roomAcceptCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var autoFrom string
	return &cli.Command{
		Name: "accept", ArgsUsage: "[ROOM]", Usage: "accept an invitation to a room",
		Description: "Makes you a member of a room that one of its owners invited you to.\n\n" +
			"To see your pending invitations, run `unibusctl room list` or `unibusctl whoami`.\n\n" +
			"To accept invitations from certain users or rooms automatically, list them with --auto-from. Each use\n" +
			"replaces the previous list. To turn this off, use --auto-from ''.\n\n" +
			"   unibusctl room accept ops\n" +
			"   unibusctl room accept --auto-from alice,ops",
		Flags: []cli.Flag{&cli.StringFlag{
			Name:  "auto-from",
			Usage: "comma-separated `NAMES` of users and rooms; write user:NAME or room:NAME if a name is ambiguous", Destination: &autoFrom,
		}},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			setsAutoAccept := c.IsSet("auto-from")
			switch {
			case setsAutoAccept && id != "":
				return clierr.Usagef("unexpected argument %q", id)
			case !setsAutoAccept && id == "":
				return clierr.Usagef("ROOM is missing")
			}

			if err := cmdutil.RequireAPI(a); err != nil { // so the backend below is the API client
				return err
			}
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
				if setsAutoAccept {
					return setAutoAccept(ctx, a, b.(*client.Client), autoFrom)
				}
				return acceptRoom(ctx, a, b.(*client.Client), id)
			})
		},
	}
}

// acceptRoom accepts the user's invitation to a room. An invitation to an encrypted room is accepted through the client
// that manages the user's encryption keys.
func acceptRoom(ctx context.Context, a *cmdutil.App, api *client.Client, id bus.RoomID) (bus.Change, error) {
	me, err := api.Me(ctx)
	if err != nil {
		return bus.Change{}, err
	}
	if !slices.ContainsFunc(me.Invitations, func(i bus.RoomInvitation) bool { return i.Room == id && i.Encrypted }) {
		return api.AcceptRoom(ctx, id)
	}

	m, err := cmdutil.NewMemberClient(a, api)
	if err != nil {
		return bus.Change{}, err
	}
	change, err := m.Keys.Accept(ctx, id)
	if err == nil {
		a.Infof("you can't read messages while you wait for the room's key, which you get as soon as an owner is online. To check: "+
			"unibusctl room check %s", id)
	}
	return change, err
}

// setAutoAccept sets the users and rooms whose invitations the caller accepts automatically. names is a comma-separated
// list. A name without a "user:" or "room:" prefix refers to the user with that name if there is one, and otherwise to
// a room.
func setAutoAccept(ctx context.Context, a *cmdutil.App, api *client.Client, names string) (bus.Change, error) {
	var users, notes []string
	var rooms []bus.RoomID
	for name := range strings.SplitSeq(names, ",") {
		name = strings.TrimSpace(name)
		if name == "" {
			continue
		}

		room, isRoom := strings.CutPrefix(name, "room:")
		user, isUser := strings.CutPrefix(name, "user:")
		room = strings.TrimSpace(room)
		user = strings.TrimSpace(user)

		// Unless the name is marked as a room, look it up as a user.
		if !isRoom {
			_, err := api.User(ctx, user)
			isNoUser := bus.CodeOf(err) == bus.NotFound || bus.CodeOf(err) == bus.Invalid
			mayBeRoom := isNoUser && !isUser
			if err != nil && !mayBeRoom {
				return bus.Change{}, err
			}
			isUser = err == nil
		}

		if isUser {
			users = append(users, user)
			notes = append(notes, fmt.Sprintf("rooms of the user %s: you are in them without being asked", user))
			continue
		}
		id, err := bus.ParseRoomID(room)
		if err != nil {
			return bus.Change{}, err
		}
		rooms = append(rooms, id)
		notes = append(notes, fmt.Sprintf("the room %s: you are in it without being asked, whoever adds you", id))
	}

	change, err := api.SetConsent(ctx, users, rooms)
	for i := 0; err == nil && i < len(notes); i++ {
		a.Infof("%s", notes[i])
	}
	return change, err
}

// roomDeclineCommand returns the "room decline" command.
func roomDeclineCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	return &cli.Command{
		Name: "decline", ArgsUsage: "ROOM", Usage: "decline an invitation to a room",
		Description: "Rejects an invitation to join a room. To see your pending invitations, run `unibusctl room list`.\n\n" +
			"   unibusctl room decline ops",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if err := cmdutil.RequireAPI(a); err != nil {
				return err
			}
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
				me, err := b.Me(ctx)
				if err != nil {
					return bus.Change{}, err
				}

				if slices.ContainsFunc(me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id }) {
					return bus.Change{}, bus.E(bus.Conflict, "you are already in room %s, so there is no "+
						"invitation to decline", id).WithHint("unibusctl room leave %s", id)
				}
				return b.RemoveMember(ctx, id, me.NKey) // declining removes the invitation
			})
		},
	}
}

// roomLeaveCommand returns the "room leave" command.
func roomLeaveCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	return &cli.Command{
		Name: "leave", ArgsUsage: "ROOM", Usage: "leave a room yourself",
		Description: "Removes you from the room. To rejoin, you need a room owner or an admin to add you again.\n\n" +
			"   unibusctl room leave ops",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			key, err := cmdutil.OwnKey(a)
			if err != nil {
				return err
			}
			if err := confirmMemberChanges(c.Context, a, id, []string{key.NKey()}, noAccess, fmt.Sprintf("leave room %s?", id)); err != nil {
				return err
			}
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
				return removeMember(ctx, a, b, id, key.NKey())
			})
		},
	}
}

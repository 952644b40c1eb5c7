package main

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/wording"
)

// explainTimeout limits the queries that find the cause of an error.
const explainTimeout = 3 * time.Second

var roomSubjectPattern = regexp.MustCompile(`^(?:room|feed)\.([a-z0-9-]+)\.`)

// explainError replaces a vague server error, or a hint that does not fit the command, with a more specific one. The
// exit code stays the same. If no cause is found, it returns err.
func explainError(ctx context.Context, a *cmdutil.App, err error) error {
	if usage := new(clierr.UsageError); errors.As(err, &usage) {
		return explainUsage(a, usage, err)
	}
	busErr := new(bus.Error)
	if !errors.As(err, &busErr) {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, a.Endpoints().StepTimeout(explainTimeout))
	defer cancel()

	// Some cases find a more specific error, which is completed below. The others return right away.
	var specific *bus.Error
	switch reason, room := bus.ReasonOf(busErr); {
	case reason == bus.ReasonKeyRefused:
		specific = explainRefusedKey(ctx, a)
	case reason == bus.ReasonNoRoom:
		specific = explainMissingRoom(ctx, a, room)
	case busErr.Code == bus.Unavailable && reason == bus.ReasonUnreachable:
		specific = explainUnreachable(ctx, a)
	case reason == bus.ReasonNoQuorum && a.IsStderrBrief(): // skip the extra queries for scripts
		specific = cmp.Or(explainUnreachable(ctx, a),
			bus.E(bus.Unavailable, "the node rejected the request because it has no quorum: too few other nodes responded in time").
				WithHint("repeat the command in a few seconds; if it still fails: unibusctl status"))
	case reason == bus.ReasonInvalidRoomID && len(a.Args) > 0 && roomSubjectPattern.MatchString(a.Args[0]):
		room := roomSubjectPattern.FindStringSubmatch(a.Args[0])[1]
		return bus.E(busErr.Code, "%s is a NATS subject, but this command expects a room name. Give the room's name, and set the topic with --topic",
			wording.Quote(a.Args[0])).
			WithHint("%s --help; the room is %s", bus.ShellLiteral(a.Command), room)
	case reason == bus.ReasonInvalidRoomID && isSubjectOfAccount(a):
		return bus.E(busErr.Code, "%w", err).
			WithHint("this command only works with rooms. For NATS subjects, set up the nats CLI: unibusctl account context --help")
	case reason == bus.ReasonInvalidRoomID && a.Command == dialog.Program+" consumer delete" && len(a.Args) > 0 && strings.Contains(a.Args[0], "/"):
		return bus.E(busErr.Code, "%s looks like a stream in an application account, but this command only deletes consumers of rooms", wording.Quote(a.Args[0])).
			WithHint("delete the consumer with the nats CLI. To set that up: unibusctl account context --help")
	case reason == bus.ReasonRoomArchived && busErr.Hint == "":
		return bus.E(busErr.Code, "%w", err).
			WithHint("choose another name. An archived room keeps its name, because old subjects, cursors and audit entries refer to it")
	case reason == bus.ReasonNotDurable:
		if hint := durableHint(ctx, a, string(room)); hint != "" {
			return bus.E(busErr.Code, "%w", err).WithHint("%s", bus.ShellLiteral(hint))
		}
	}

	if specific == nil {
		return err
	}
	if !a.IsStderrBrief() { // in logs, keep the server's wording, which the troubleshooting guide lists
		specific.Msg += " (" + err.Error() + ")"
	}
	specific.Code = busErr.Code
	return specific
}

// isSubjectOfAccount reports whether the first argument looks like a NATS subject instead of a room, in a command that
// the nats CLI also has.
func isSubjectOfAccount(a *cmdutil.App) bool {
	command := strings.TrimPrefix(a.Command, dialog.Program+" ")
	return slices.Contains([]string{"room pub", "room sub", "request", "reply"}, command) && len(a.Args) > 0 && strings.ContainsAny(a.Args[0], ".*>")
}

// explainUsage improves the usage error of a command line that would be valid for nats or kubectl, or that confuses two
// commands. It returns err if it has nothing to add.
func explainUsage(a *cmdutil.App, usage *clierr.UsageError, err error) error {
	withExplanation := func(why, next string) error {
		return &clierr.UsageError{Problem: usage.Problem + ": " + why, Next: next}
	}
	isMissing := func(name string) bool { return usage.Kind == clierr.MissingArgument && usage.Name == name }

	switch command := strings.TrimPrefix(a.Command, dialog.Program+" "); {
	case usage.Kind == clierr.MissingProfile && a.Settings.Profile.Name == "" && !a.HasIdentity() && a.Settings.OpsSeed == "":
		return cmdutil.ExplainMissingProfile(a, usage)
	case command == "room pub" && len(a.Args) == 3 && isTopic(a.Args[1]) && usage.Kind == clierr.UnquotedText:
		return &clierr.UsageError{
			Problem: usage.Problem + ", or name a topic with --topic",
			Next:    bus.Command("unibusctl pub %s --topic %s %s", a.Args[0], a.Args[1], a.Args[2]),
		}
	case command == "room delete-message" && len(a.Args) > 2:
		return withExplanation("this command deletes one message at a time; to discard several dead letters, use 'queue discard'",
			"unibusctl queue discard --help")
	case command == "apply" && isMissing("FILE"):
		return withExplanation("'apply' reads an access file of users and rooms; to apply nodes.env, use 'cluster apply'",
			"unibusctl cluster apply --help, or unibusctl apply --help")
	case command == "account revoke" && isMissing("USER") && len(a.Args) == 1:
		return withExplanation("'account revoke' removes one user's access; to remove the whole account, use 'account remove'",
			bus.Command("unibusctl account remove %s", a.Args[0]))
	case command == "room add" && isMissing("USER"):
		return withExplanation("'room add' adds a member; to create a room, use 'room create'", bus.Command("unibusctl room create %s", a.Args[0]))
	case command == "room get" && isMissing("NAME"):
		return withExplanation("'room get' downloads a file; to see a room's details, use 'room show'", bus.Command("unibusctl room show %s", a.Args[0]))
	case command == "room list" && len(a.Args) == 1 && usage.Kind == clierr.ExtraArgument:
		return &clierr.UsageError{Problem: usage.Problem, Next: bus.Command("unibusctl room show %s", a.Args[0])}
	case command == "room members" && len(a.Args) > 1:
		return withExplanation("'room members' only lists a room's members; room add and room remove change them", "unibusctl room --help")
	case command == "invite" && usage.Kind == clierr.UnknownCommand:
		return &clierr.UsageError{Problem: usage.Problem, Next: "unibusctl invite create --help"}
	case command == "user add" && isMissing("--sign-pub"):
		return withExplanation("'user add' registers an existing public key. If there is no key yet, create an invite for a person or a login "+
			"token for an application",
			"unibusctl invite create --help, or unibusctl token create NAME --account ACCOUNT")
	case command == "user rotate" && isMissing("--sign-pub"):
		return withExplanation("'user rotate' replaces a user's key. To replace a login token instead, use 'token rotate'",
			"unibusctl token rotate ID")
	}
	return err
}

func isTopic(s string) bool {
	_, err := bus.ParseTopic(s)
	return err == nil
}

// explainRefusedKey returns a more specific error for a key that the cluster has rejected, if possible. The API never says why
// it rejects a key, but connecting to the NATS servers reveals whether the user is suspended.
func explainRefusedKey(ctx context.Context, a *cmdutil.App) *bus.Error {
	genericErr := bus.E(bus.Unauthenticated, "the cluster does not accept your key: it is suspended, revoked, expired or not registered")
	id, err := a.Signer()

	// Connect only for a user at a terminal. A script that retries should not fill the audit log with connections.
	if err != nil || !a.IsStderrBrief() {
		return genericErr
	}

	api, err := a.OpenAPI() // provides the WebSocket addresses, in case the NATS port cannot be reached
	if err != nil {
		return genericErr
	}
	defer api.Close()

	conn, err := client.Dial(ctx, client.DialConfig{
		URLs: nodes.SplitURLs(a.Settings.NATSURL), CAFile: a.Settings.CA, Identity: id, Name: dialog.Program, API: api, Once: true,
	})
	if err == nil {
		conn.Close()
	} else if reason, _ := bus.ReasonOf(err); reason == bus.ReasonSuspended {
		return bus.E(bus.Unauthenticated, "you are suspended").WithHint("ask an admin to run: unibusctl user resume %s", id.Key())
	}
	return genericErr
}

// explainMissingRoom returns a specific error if the user is invited to the room but has not accepted yet. Otherwise it
// returns nil.
func explainMissingRoom(ctx context.Context, a *cmdutil.App, room bus.RoomID) *bus.Error {
	if a.Settings.Direct { // --direct uses the operator's key, and not a user's
		return nil
	}

	me, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.UserDetail, error) { return b.Me(ctx) })
	if err != nil || !slices.ContainsFunc(me.Invitations, func(i bus.RoomInvitation) bool { return i.Room == room }) {
		return nil
	}
	return bus.E(bus.NotFound, "you are invited to room %s, but have not accepted the invitation yet", room).WithHint("unibusctl room accept %s", room)
}

// explainUnreachable returns a specific error if the servers are running but reject connections because they have no
// quorum. Otherwise it returns nil.
func explainUnreachable(ctx context.Context, a *cmdutil.App) *bus.Error {
	health, err := a.Endpoints().Health(ctx)
	verdict := nodes.Assess(nodes.Evidence{Health: health}, a.Now())
	if err != nil || !verdict.LacksQuorum() {
		return nil
	}
	return quorumError(verdict)
}

func quorumError(v nodes.Verdict) *bus.Error {
	return bus.E(bus.Unavailable, "%s", v.DescribeQuorum()).WithHint("unibusctl status")
}

// durableHint returns advice on how to get a durable room. It suggests `room set ROOM --durable` unless that would be
// rejected, as it is for an encrypted room. If room is empty, it uses the command's first argument. It returns "" if
// the room can't be looked up.
func durableHint(ctx context.Context, a *cmdutil.App, room string) string {
	switch {
	case a.Command == dialog.Program+" room create": // the room doesn't exist yet
		return "the same command with --durable"
	case room == "" && len(a.Args) > 0:
		room = a.Args[0]
	}

	r, err := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.RoomDetail, error) {
		return b.Room(ctx, bus.RoomID(room))
	})
	switch {
	case err != nil:
		return ""
	case r.Encrypted:
		return "an encrypted room cannot become durable, but its members can move to a new one: unibusctl room move --help"
	case strings.HasPrefix(a.Command, dialog.Program+" queue "): // a queue needs a job room
		return bus.Command("unibusctl room set %s --durable --jobs", room)
	}
	return bus.Command("unibusctl room set %s --durable", room)
}

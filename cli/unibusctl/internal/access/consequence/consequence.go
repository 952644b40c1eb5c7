// Package consequence describes the side effects of an access change, such as which tokens stop working when a user is
// revoked and which stay valid. The CLI and the web UI both use it to format bus.Consequences, so their wording
// matches.
package consequence

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// Note is one thing that a person should know about a change. It reads the same before the change and after it.
type Note struct {
	Text      string `json:"say"`
	Command   string `json:"next,omitempty"` // what deals with it
	IsWarning bool   `json:"warning,omitempty"`
	IsStep    bool   `json:"step,omitempty"` // it is one of the steps that deal with the preceding warning
}

// String returns the note as one line for a terminal.
func (n Note) String() string {
	line := n.Text + "."
	if n.Command != "" {
		line = n.Text + ": " + n.Command
	}
	if n.IsWarning {
		return "WARNING: " + line
	}
	if n.IsStep {
		return "  " + line
	}
	return line
}

// Describe returns the notes about a change's consequences. It leaves out what is obvious from the command's name, such
// as that revoking a user ends their key.
func Describe(c bus.Consequences) []Note {
	var inviteeNotes []Note
	inviteeNotes, c.Left.UnmarkedUsers = describeOwnersInvitees(c.Grants, c.Left.UnmarkedUsers)

	return slices.Concat(
		describeGrants(c.Grants),
		describeEnded("Ends permanently", c.Ended),
		describeEnded("Ends when their access expires", c.Expiring),
		describeStillEnded(c.StillEnded),
		describeLeftRunning(c.LeftIn),
		describeKnownCredentials(c.Left),
		inviteeNotes,
	)
}

// describeGrants lists the permissions that each changed grant gains and loses. The flags of a command do not show
// these, because they only amend the existing grant.
func describeGrants(diffs []bus.GrantDiff) (notes []Note) {
	for _, d := range diffs {
		if d.Before == nil || d.After == nil || d.Before.Equal(d.After.AccountRights) {
			continue // only a changed grant needs this, not a new or removed one
		}
		if len(d.Removed) > 0 {
			notes = append(notes, Note{Text: "Removed from the grant: " + strings.Join(d.Removed, ", ")})
		}
		if len(d.Added) > 0 {
			notes = append(notes, Note{Text: "Added to the grant: " + strings.Join(d.Added, ", ")})
		}
	}
	return notes
}

// describeEnded returns a note for each credential that stops working, with the command that renews it if there is one.
// Each note starts with prefix, such as "Ends permanently".
func describeEnded(prefix string, ended bus.Credentials) (notes []Note) {
	for _, t := range ended.Tokens {
		notes = append(notes, Note{Text: prefix + ": " + DescribeToken(t)})
	}
	for _, w := range ended.Workloads {
		notes = append(notes, Note{Text: prefix + ": " + w.String()})
	}

	for _, hook := range ended.Hooks {
		note := Note{Text: fmt.Sprintf("%s: hook %s of room %s", prefix, hook.Name, hook.Room)}
		if hook.Reads {
			note.Text = fmt.Sprintf("%s: the secret of read token %s of room %s. A room owner can create a new one", prefix, hook.Name, hook.Room)
			note.Command = renewHookCommand(hook)
		}
		notes = append(notes, note)
	}

	for _, invite := range ended.Invites {
		note := Note{Text: fmt.Sprintf("%s: their invite %s", prefix, invite.ID)}
		if invite.Reusable != nil {
			note.Text += fmt.Sprintf(" for the hosts %s. Another admin can give it a new token", invite.Reusable.Handles)
			note.Command = renewInviteCommand(invite)
		}
		notes = append(notes, note)
	}
	return notes
}

// describeStillEnded warns about the workload logins that ended with an earlier grant, because a new grant doesn't
// bring them back.
func describeStillEnded(logins []bus.WorkloadInfo) (notes []Note) {
	for _, w := range logins {
		notes = append(notes, Note{
			Text:      fmt.Sprintf("the %s ended with the earlier grant, so its tokens are still rejected. To create it again, see", w),
			Command:   bus.Command("unibusctl workload show %s %s", w.Handle, w.Name),
			IsWarning: true,
		})
	}
	return notes
}

func describeLeftRunning(accounts []bus.AppAccount) (notes []Note) {
	for _, account := range accounts {
		notes = append(notes, Note{
			Text: fmt.Sprintf("This doesn't stop any streams, schedules, republishing or push consumers that the user created in account %s", account),
		})
	}
	return notes
}

// describeKnownCredentials warns about each credential that a user created or has seen, and that stays valid after the
// user loses access. Each warning says how to replace or check the credential.
func describeKnownCredentials(known bus.Credentials) (notes []Note) {
	warn := func(command, format string, args ...any) {
		notes = append(notes, Note{Text: fmt.Sprintf(format, args...), Command: command, IsWarning: true})
	}
	// Tokens come first, because disabling a key also ends the tokens that were created with it.
	for _, t := range known.Tokens {
		notes = append(notes, describeTokenReplacement(t)...)
	}
	for _, u := range known.Keys {
		notes = append(notes, describeKeyReplacement(u)...)
	}

	for _, w := range known.Workloads {
		warn(bus.Command("unibusctl workload show %s %s", w.Handle, w.Name), "this user created the %s, which stays valid. Check who can log "+
			"in with it", w)
	}
	for _, name := range known.Issuers {
		warn(bus.Command("unibusctl issuer show %s", name), "this user set up issuer %s, which stays valid. Check its URL and keys", name)
	}

	for _, hook := range known.Hooks {
		kind := "hook"
		if hook.Reads {
			kind = "read token"
		}
		howKnown := "this user has seen"
		if hook.SeenThrough != "" {
			howKnown = fmt.Sprintf("with the key of %s, this user may have seen", hook.SeenThrough)
		}
		if hook.SeenOnlyOld {
			warn("", "%s an old secret of %s %s of room %s. It has been renewed, and that secret stops working by %s", howKnown, kind,
				hook.Name, hook.Room, wording.FormatTime(record.OldSecretEnd(hook)))
			continue
		}
		warn(renewHookCommand(hook), "%s the secret of %s %s of room %s, which stays valid, even for up to an hour after a renewal. "+
			"Replace it", howKnown, kind, hook.Name, hook.Room)
	}

	for _, i := range known.Invites {
		warn(renewInviteCommand(i), "this user may know the token of invite %s, which another admin has taken over. Replace it", i.ID)
	}
	return append(notes, DescribeUnmarkedUsers("This user", known.UnmarkedUsers)...)
}

// DescribeUnmarkedUsers returns a note about users that someone invited or added, and that may be applications although
// they aren't marked as machine users. who starts the sentence. The note isn't a warning, because most such users are
// people with keys of their own.
func DescribeUnmarkedUsers(who string, users []bus.Handle) []Note {
	if len(users) == 0 {
		return nil
	}

	names := make([]string, len(users))
	for i, user := range users {
		names[i] = string(user)
	}
	return []Note{{
		Text: fmt.Sprintf("%s invited or added these users, and may have the key of any that is an application: %s. To list an "+
			"application's key, mark it as a machine user", who, strings.Join(names, ", ")),
		Command: "unibusctl user set USER --machine",
	}}
}

// ReplaceCommand returns the command that gives a machine a new key.
func ReplaceCommand(machine bus.UserInfo) string {
	return bus.Command("unibusctl credential create %s --replace", machine.Handle)
}

func renewHookCommand(h bus.HookInfo) string {
	return bus.Command("unibusctl hook renew %s %s", h.Room, h.Name)
}

func renewInviteCommand(i bus.InviteInfo) string {
	return bus.Command("unibusctl invite renew %s", i.ID)
}

// DescribeToken identifies a login token in words, such as "login token ID (NAME) of bob for account shop".
func DescribeToken(t bus.LoginTokenInfo) string {
	name := ""
	if t.Name != "" {
		name = " (" + wording.Printable(t.Name) + ")"
	}
	return fmt.Sprintf("login token %s%s of %s for %s", t.ID, name, t.Handle, describeTarget(t))
}

// describeTarget says what a token logs in to.
func describeTarget(t bus.LoginTokenInfo) string {
	if t.Account == "" {
		return "the rooms"
	}
	return "account " + string(t.Account)
}

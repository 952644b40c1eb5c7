// Package consequence describes the side effects of an access change, such as which tokens stop working when a user is
// revoked and which stay valid. The CLI and the web UI both use it to format bus.Consequences, so their wording
// matches.
package consequence

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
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

// Describe returns the notes about c. It leaves out what the name of a command says already, such as that a revoke ends a key.
func Describe(c bus.Consequences) []Note {
	return slices.Concat(
		describeGrants(c.Grants),
		describeEnded("Ends permanently", c.Ended),
		describeEnded("Ends when their access expires", c.Expiring),
		describeStillEnded(c.StillEnded),
		describeLeftIn(c.LeftIn),
		describeLeft(c.Left),
	)
}

// describeGrants lists the rights that each changed grant gains and loses. The flags of a command do not show these, because
// they only amend the existing grant.
func describeGrants(diffs []bus.GrantDiff) (notes []Note) {
	for _, d := range diffs {
		if d.Before == nil || d.After == nil || d.Before.Equal(d.After.AccountRights) {
			continue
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

func describeEnded(when string, ended bus.Credentials) (notes []Note) {
	for _, t := range ended.Tokens {
		notes = append(notes, Note{Text: when + ": " + nameToken(t)})
	}
	for _, w := range ended.Workloads {
		notes = append(notes, Note{Text: when + ": " + w.String()})
	}
	for _, h := range ended.Hooks {
		note := Note{Text: fmt.Sprintf("%s: hook %s of room %s", when, h.Name, h.Room)}
		if h.Reads {
			note.Text = fmt.Sprintf("%s: the secret of read token %s of room %s. A room owner can create a new one", when, h.Name, h.Room)
			note.Command = renewHookCommand(h)
		}
		notes = append(notes, note)
	}
	for _, i := range ended.Invites {
		note := Note{Text: fmt.Sprintf("%s: their invite %s", when, i.ID)}
		if i.Reusable != nil {
			note.Text += fmt.Sprintf(" for the hosts %s. Another admin can give it a new token", i.Reusable.Handles)
			note.Command = renewInviteCommand(i)
		}
		notes = append(notes, note)
	}
	return notes
}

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

func describeLeftIn(accounts []bus.AppAccount) (notes []Note) {
	for _, account := range accounts {
		notes = append(notes, Note{
			Text: fmt.Sprintf("What they have set up in account %s goes on running: streams, schedules, republishing and push consumers", account),
		})
	}
	return notes
}

func describeLeft(left bus.Credentials) (notes []Note) {
	warn := func(command, format string, args ...any) {
		notes = append(notes, Note{Text: fmt.Sprintf(format, args...), Command: command, IsWarning: true})
	}
	// Tokens come first, because disabling a key also ends the tokens that were created with it.
	for _, t := range left.Tokens {
		notes = append(notes, describeTokenReplacement(t)...)
	}
	for _, u := range left.Keys {
		notes = append(notes, describeKeyReplacement(u)...)
	}
	for _, w := range left.Workloads {
		warn(bus.Command("unibusctl workload show %s %s", w.Handle, w.Name), "this user created the %s, which stays valid. Check who can log "+
			"in with it", w)
	}
	for _, name := range left.Issuers {
		warn(bus.Command("unibusctl issuer show %s", name), "this user set up issuer %s, which stays valid. Check its URL and keys", name)
	}
	for _, h := range left.Hooks {
		kind := "hook"
		if h.Reads {
			kind = "read token"
		}
		knows := "this user has seen"
		if h.SeenThrough != "" {
			knows = fmt.Sprintf("with the key of %s, this user may have seen", h.SeenThrough)
		}
		warn(renewHookCommand(h), "%s the secret of %s %s of room %s, which stays valid. Replace it", knows, kind, h.Name, h.Room)
	}
	for _, i := range left.Invites {
		warn(renewInviteCommand(i), "this user may know the token of invite %s, which another admin has taken over. Replace it", i.ID)
	}
	return notes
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

func nameToken(t bus.LoginTokenInfo) string {
	name, target := "", "the rooms"
	if t.Name != "" {
		name = " (" + term.Printable(t.Name) + ")"
	}
	if t.Account != "" {
		target = "account " + string(t.Account)
	}
	return fmt.Sprintf("login token %s%s of %s for %s", t.ID, name, t.Handle, target)
}

package consequence

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// This file has the steps that replace a credential which a former admin may know. The new credential always works before the
// old one stops, so that no application is locked out.

// describeTokenReplacement returns notes for an admin who is taking away a user's access. They warn that the user may
// still know t, a machine user's login token, and list the steps that replace it without an outage.
func describeTokenReplacement(t bus.LoginTokenInfo) []Note {
	warning := fmt.Sprintf("this user has seen the %s, which stays valid", DescribeToken(t))
	if t.CreatedBy == t.NKey { // the machine user created the token itself
		warning = fmt.Sprintf("this user may know the %s, which was created with that machine's key and stays valid", DescribeToken(t))
	}

	revoke := bus.Command("unibusctl token revoke %s", t.ID)
	if t.Successor != "" {
		return []Note{
			{Text: fmt.Sprintf("%s until %s. It has been rotated to token %s", warning, wording.FormatTime(t.End()), t.Successor), IsWarning: true},
			{Text: "Once the application has switched, you can end the old token early", Command: revoke, IsStep: true},
		}
	}

	rotate := bus.Command("unibusctl token rotate %s", t.ID)
	if t.Leaf {
		rotate += bus.Command(" --out %s-new", t.Handle)
	}
	return []Note{
		{Text: warning + ". To replace it without an outage, follow these steps", IsWarning: true},
		{Text: "1. Create its successor", Command: rotate, IsStep: true},
		{Text: "2. Switch the application to it. The old token expires a day after step 1, or you can end it early", Command: revoke, IsStep: true},
	}
}

// CreateTokenCommand returns the command that creates a token with the same user, account, name and lifetime as t.
func CreateTokenCommand(t bus.LoginTokenInfo) string {
	command := bus.Command("unibusctl token create --user %s", t.Handle)
	if t.Account == "" {
		command += " --rooms"
	} else {
		command += bus.Command(" --account %s", t.Account)
	}
	if t.Name != "" {
		command += bus.Command(" --name %s", t.Name)
	}

	const day = 24 * time.Hour
	if t.ExpiresAt == nil {
		command += " --expires never"
	} else if lifetime := max(time.Minute, t.ExpiresAt.Sub(t.CreatedAt).Round(time.Minute)); lifetime < day {
		command += " --expires " + bus.BriefDuration(lifetime)
	} else {
		command += fmt.Sprintf(" --expires %dd", lifetime.Round(day)/day)
	}

	if t.Leaf {
		command += bus.Command(" --leaf --out %s-new", t.Handle)
	}
	return command
}

// describeKeyReplacement returns notes for an admin who is taking away a user's access. They warn that the user may
// still have the key of u, a machine user, and list the steps that retire the key without an outage.
func describeKeyReplacement(u bus.UserInfo) []Note {
	if u.Home != "" { // it joined with an owner's invite, and a copy of it would be free of its home
		return []Note{describeInvitees(u.Home, []string{string(u.Handle)})}
	}

	firstStep := "1. If an application logs in with this key, switch it to a token, or to a second machine user"
	secondStep := Note{Text: "2. After replacing any of its tokens listed above, disable the key", Command: DisableKeyCommand(u), IsStep: true}
	if u.Role == bus.Admin || u.Kind().UsesSSO() { // their keys can't be disabled
		firstStep = "1. Switch all its applications to a second machine user"
		secondStep = Note{Text: "2. Revoke the first one", Command: bus.Command("unibusctl user revoke %s", u.Handle), IsStep: true}
	}

	return []Note{
		{
			Text: fmt.Sprintf("this user may have the key of machine %s (%s), which stays valid. To retire it without an outage, follow "+
				"these steps", u.Handle, u.Role),
			IsWarning: true,
		},
		{Text: firstStep, Command: bus.Command("unibusctl credential create %s --like %s", secondHandle(u.Handle), u.Handle), IsStep: true},
		secondStep,
		{Text: "In an emergency, lock out the key and all its tokens immediately instead", Command: ReplaceCommand(u), IsStep: true},
	}
}

// secondHandle suggests a username for the machine that takes over from h.
func secondHandle(h bus.Handle) bus.Handle {
	const maxPrefix = 30 // a username has at most 32 characters
	return h[:min(len(h), maxPrefix)] + "-2"
}

// DisableKeyCommand returns the command that disables the key of a machine.
func DisableKeyCommand(machine bus.UserInfo) string {
	return bus.Command("unibusctl user set %s --no-key", machine.Handle)
}

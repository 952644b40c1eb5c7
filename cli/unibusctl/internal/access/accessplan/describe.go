package accessplan

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// This file describes the steps of a plan. A terminal gets all that is known about each step. A pipe gets a short form,
// which scripts read; if a step has more to say, its full form then goes to stderr.

const (
	WideningMark     = "[widens access]"
	narrowingMark    = "[narrows access]"
	irreversibleMark = "[cannot be undone]"

	DetailIndent = "    "

	// maxListedUsers keeps a change of a large group from printing all of its people.
	maxListedUsers = 20
)

func (s Step) sign() string {
	if s.Revokes {
		return "- "
	}
	return "+ "
}

// PipeForm returns the lines that describe the step if stdout is a pipe: a sign and the description, a mark if the step
// widens access, and the details. descriptionOnly leaves out the mark and the details.
func (s Step) PipeForm(descriptionOnly bool) []string {
	line := s.sign() + wording.OneLine(s.Description)
	if descriptionOnly {
		return []string{line}
	}
	if s.Widens {
		line += "  " + WideningMark
	}
	return append([]string{line}, indent(s.Details)...)
}

// FullForm returns the lines about the step that a terminal gets: a headline with marks such as [widens access],
// followed by the details and effectLines (from DescribeEffects).
func (s Step) FullForm(effectLines []string) []string {
	sign := s.sign()
	if s.Changes { // the step modifies something, rather than adding or removing it
		sign = "~ "
	}

	line := sign + wording.OneLine(cmp.Or(s.summary, s.Description))
	if s.Widens {
		line += "  " + WideningMark
	}
	if s.Changes && s.narrows() {
		line += "  " + narrowingMark
	}
	if s.Irreversible {
		line += "  " + irreversibleMark
	}

	lines := append([]string{line}, indent(s.Details)...)
	return append(lines, indent(effectLines)...)
}

func (s Step) narrows() bool {
	return slices.ContainsFunc(s.Effects, func(e Effect) bool { return e.Narrows })
}

func indent(lines []string) (indented []string) {
	for _, line := range lines {
		indented = append(indented, DetailIndent+wording.OneLine(line))
	}
	return indented
}

// DescribeEffects returns lines about what the step does beyond its description and details: its remarks, the
// permissions that users gain or lose, and the affected credentials.
func (s Step) DescribeEffects(listAllUsers bool) []string {
	lines := append([]string{}, s.Remarks...)

	// A change to a group can affect many users, so list only the first few unless listAllUsers is set.
	var affectedUsers int
	for _, e := range s.Effects {
		permissionLines := describePermissionChanges(string(e.User), e, s.subject)
		if len(permissionLines) > 0 {
			affectedUsers++
		}
		if listAllUsers || affectedUsers <= maxListedUsers {
			lines = append(lines, permissionLines...)
		}
	}
	if !listAllUsers && affectedUsers > maxListedUsers {
		lines = append(lines, fmt.Sprintf("and the rights of %d more, whom --verbose lists", affectedUsers-maxListedUsers))
	}

	// Never shorten the list of credentials, because ending them can't be undone.
	for _, e := range s.Effects {
		lines = append(lines, describeCredentials(e)...)
	}
	return lines
}

// These are the values of a step's subject if the step is about the user, and not about one of the user's rooms or accounts.
const (
	subjectLogin          = "login"
	subjectRole           = "role"
	subjectDefaultAccount = "default account"
)

// describePermissionChanges describes the effect of one step of a plan on the named user or group, with lines such as
// "bob loses room ops: writer".
//
// The lines appear below the step's own description, and don't repeat it. stepSubject says what that description
// covers. It is either a room or account, such as "room ops", or a constant for a step that changes the user's role
// (subjectRole), ability to log in (subjectLogin) or default account (subjectDefaultAccount).
func describePermissionChanges(name string, effect Effect, stepSubject string) (lines []string) {
	// describe adds the lines for one room or account. before and after describe the access, and are empty if there is
	// none. added and removed list the individual permissions that differ.
	describe := func(target, before, after string, added, removed []string) {
		var diffs []string
		for _, text := range removed {
			diffs = append(diffs, "- "+text)
		}
		for _, text := range added {
			diffs = append(diffs, "+ "+text)
		}

		switch isChanged := before != "" && after != ""; {
		case target == stepSubject && isChanged: // the step names the target already, so list only the differences
			lines = append(lines, diffs...)
		case target == stepSubject, stepSubject == subjectDefaultAccount: // the step's own description says it all
		case isChanged:
			lines = append(lines, fmt.Sprintf("%s in %s: %s", name, target, strings.Join(diffs, ", ")))
		case after == "":
			lines = append(lines, fmt.Sprintf("%s loses %s: %s", name, target, before))
		default:
			lines = append(lines, fmt.Sprintf("%s gets %s: %s", name, target, after))
		}
	}

	if effect.Role != nil && stepSubject != subjectRole {
		lines = append(lines, fmt.Sprintf("%s gets the role %s instead of %s", name, effect.Role.After, effect.Role.Before))
	}
	for _, d := range effect.Rooms {
		describe("room "+string(d.Room), d.Before, d.After, d.Added, d.Removed)
	}
	for _, d := range effect.Grants {
		describe("account "+string(d.Account), describeGrant(d.Before), describeGrant(d.After), d.Added, d.Removed)
	}

	// Add a last line if the user loses all access.
	switch {
	case !effect.LosesAccess, stepSubject == subjectLogin: // they don't, or the step's own description says so
	case effect.keepsLogin: // the user can still log in
		lines = append(lines, name+" is left without any room or account")
	default:
		lines = append(lines, "the access of "+name+" ends at once")
	}
	return lines
}

func describeGrant(g *bus.GrantInfo) string {
	if g == nil {
		return ""
	}
	return g.String()
}

// describeCredentials returns a line for each credential that ends with a step, now or at a new expiry, and for each
// credential that the user knows and that stays valid.
func describeCredentials(e Effect) (lines []string) {
	addLines := func(prefix string, c bus.Credentials) {
		for _, t := range c.Tokens {
			lines = append(lines, prefix+describeToken(t))
		}
		for _, w := range c.Workloads {
			lines = append(lines, prefix+w.String())
		}
		for _, name := range c.Issuers {
			lines = append(lines, prefix+"issuer "+string(name))
		}
		for _, hook := range c.Hooks {
			lines = append(lines, prefix+hookLabel(hook.Room, hook.Name))
		}
		for _, i := range c.Invites {
			lines = append(lines, prefix+DescribeOpenInvite(i))
		}
	}

	addLines("ends for good: ", e.Ended)
	addLines("ends for good at the expiry: ", e.Expiring)

	// Left has the credentials that the user has created or seen, and that keep working.
	staysValidPrefix := fmt.Sprintf("%s has seen it, and it stays valid: ", e.User)
	for _, u := range e.Left.Keys {
		lines = append(lines, fmt.Sprintf("%sthe credential of %s", staysValidPrefix, u.Handle))
	}
	addLines(staysValidPrefix, e.Left)
	return lines
}

// describeToken identifies a login token in words, such as "token ID (NAME) of bob, for account shop".
func describeToken(t bus.LoginTokenInfo) string {
	text := "token " + t.ID
	if t.Name != "" {
		text += " (" + t.Name + ")"
	}
	if t.Account == "" {
		return fmt.Sprintf("%s of %s, for the rooms", text, t.Handle)
	}
	return fmt.Sprintf("%s of %s, for account %s", text, t.Handle, t.Account)
}

func DescribeOpenInvite(i bus.InviteInfo) string {
	switch {
	case i.Reusable != nil:
		return fmt.Sprintf("the token of invite %s, for %s", i.ID, i.Reusable.Handles)
	case i.Handle != "":
		return fmt.Sprintf("invite %s, for %s", i.ID, i.Handle)
	}
	return "invite " + i.ID
}

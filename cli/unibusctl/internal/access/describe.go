package access

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file prints the steps of a plan. A terminal gets all that is known about each step. A pipe gets only the lines that earlier
// releases print, because scripts read them; if a step has more to say, its full form then goes to stderr.

const (
	wideningMark     = "[widens access]"
	narrowingMark    = "[narrows access]"
	irreversibleMark = "[cannot be undone]"

	detailIndent = "    "

	// maxListedUsers keeps a change of a large group from printing all of its people.
	maxListedUsers = 20
)

// recordStep adds a step to the result, and prints it.
func (a *applier) recordStep(s Step) error {
	a.result.Steps = append(a.result.Steps, appliedStep{
		What: s.Description, RevokesAccess: s.Revokes, Widens: s.Widens, Details: s.Details,
		Changes: s.Changes, Irreversible: s.Irreversible, Remarks: s.Remarks, Effects: s.Effects,
	})
	more := s.describeEffects(a.Verbose)
	if a.IsPretty() {
		return a.printLines(s.wholeForm(more))
	}
	if !a.JSON {
		if err := a.printLines(s.releasedForm(a.isOutputFrozen())); err != nil {
			return err
		}
	}
	hasMore := len(more) > 0 || s.Irreversible
	switch {
	case a.Verbose, hasMore && !a.JSON:
		for _, line := range s.wholeForm(more) {
			if rest, isDetail := strings.CutPrefix(line, detailIndent); isDetail { // stderr drops the indent, so "- PATTERN" would look like a step
				line = "|   " + rest
			}
			a.Infof("%s", line)
		}
	case !a.JSON && a.isOutputFrozen():
		a.annotateFrozenStep(s)
	}
	return nil
}

func (a *applier) printLines(lines []string) error {
	return a.PrintText(strings.Join(lines, "\n") + "\n")
}

// isOutputFrozen reports whether stdout must look exactly as in the releases before fullVersion. That is the case if stdout is a
// pipe, and the file has a version that those releases can read.
func (a *applier) isOutputFrozen() bool { return !a.IsPretty() && a.file.Version < fullVersion }

// annotateFrozenStep prints on stderr what a frozen stdout lacks.
func (a *applier) annotateFrozenStep(s Step) {
	if s.Widens {
		a.Infof("%s %s", wideningMark, s.Description)
	}
	for _, detail := range s.Details {
		a.Infof("(%s)", detail)
	}
}

func (s Step) sign() string {
	if s.Revokes {
		return "- "
	}
	return "+ "
}

// releasedForm returns the lines that a pipe gets. isBare leaves out the mark and the details.
func (s Step) releasedForm(isBare bool) []string {
	line := s.sign() + term.OneLine(s.Description)
	if isBare {
		return []string{line}
	}
	if s.Widens {
		line += "  " + wideningMark
	}
	return append([]string{line}, indent(s.Details)...)
}

// wholeForm returns the lines that a terminal gets. more is the result of describeEffects.
func (s Step) wholeForm(more []string) []string {
	sign := s.sign()
	if s.Changes {
		sign = "~ "
	}
	line := sign + term.OneLine(cmp.Or(s.Headline, s.Description))
	if s.Widens {
		line += "  " + wideningMark
	}
	if s.Changes && s.narrows() {
		line += "  " + narrowingMark
	}
	if s.Irreversible {
		line += "  " + irreversibleMark
	}
	lines := append([]string{line}, indent(s.Details)...)
	return append(lines, indent(more)...)
}

func (s Step) narrows() bool {
	return slices.ContainsFunc(s.Effects, func(e Effect) bool { return e.Narrows })
}

func indent(lines []string) (indented []string) {
	for _, line := range lines {
		indented = append(indented, detailIndent+term.OneLine(line))
	}
	return indented
}

// describeEffects returns the lines about all that the step does beyond its description and its details. Unless listsAll is set, it
// shortens the list of a group's people. It never omits what cannot be undone.
func (s Step) describeEffects(listsAll bool) []string {
	lines := append([]string{}, s.Remarks...)
	var users int
	for _, e := range s.Effects {
		rights := describeRights(string(e.User), e, s.subject)
		if len(rights) > 0 {
			users++
		}
		if listsAll || users <= maxListedUsers {
			lines = append(lines, rights...)
		}
	}
	if !listsAll && users > maxListedUsers {
		lines = append(lines, fmt.Sprintf("and the rights of %d more, whom --verbose lists", users-maxListedUsers))
	}
	for _, e := range s.Effects {
		lines = append(lines, describeCredentials(e)...)
	}
	return lines
}

// These are the values of a step's subject if the step is about the user, and not about one of the user's rooms or accounts.
const (
	subjectLogin   = "login"
	subjectRole    = "role"
	subjectDefault = "default account"
)

// describeRights returns a line for each right of the user who that begins, changes or ends. subject, such as "room ops", is named
// in the step's description already, so for it the lines list only the terms that are added and removed.
func describeRights(who string, e Effect, subject string) (lines []string) {
	describe := func(thing, before, after string, added, removed []string) {
		var terms []string
		for _, text := range removed {
			terms = append(terms, "- "+text)
		}
		for _, text := range added {
			terms = append(terms, "+ "+text)
		}
		switch isChanged := before != "" && after != ""; {
		case thing == subject && isChanged:
			lines = append(lines, terms...)
		case thing == subject, subject == subjectDefault:
		case isChanged:
			lines = append(lines, fmt.Sprintf("%s in %s: %s", who, thing, strings.Join(terms, ", ")))
		case after == "":
			lines = append(lines, fmt.Sprintf("%s loses %s: %s", who, thing, before))
		default:
			lines = append(lines, fmt.Sprintf("%s gets %s: %s", who, thing, after))
		}
	}
	if e.Role != nil && subject != subjectRole {
		lines = append(lines, fmt.Sprintf("%s gets the role %s instead of %s", who, e.Role.After, e.Role.Before))
	}
	for _, d := range e.Rooms {
		describe("room "+string(d.Room), d.Before, d.After, d.Added, d.Removed)
	}
	for _, d := range e.Grants {
		describe("account "+string(d.Account), describeGrant(d.Before), describeGrant(d.After), d.Added, d.Removed)
	}
	switch {
	case !e.LosesAccess, subject == subjectLogin:
	case e.keepsLogin:
		lines = append(lines, who+" is left without any room or account")
	default:
		lines = append(lines, "the access of "+who+" ends at once")
	}
	return lines
}

func describeGrant(g *bus.GrantInfo) string {
	if g == nil {
		return ""
	}
	return g.String()
}

// describeCredentials returns a line for each secret that ends with the step, and for each secret that the user
// knows and that stays valid.
func describeCredentials(e Effect) (lines []string) {
	list := func(prefix string, c bus.Credentials) {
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
			lines = append(lines, prefix+describeOpenInvite(i))
		}
	}
	list("ends for good: ", e.Ended)
	list("ends for good at the expiry: ", e.Expiring)
	stays := fmt.Sprintf("%s has seen it, and it stays valid: ", e.User)
	for _, u := range e.Left.Keys {
		lines = append(lines, fmt.Sprintf("%sthe credential of %s", stays, u.Handle))
	}
	list(stays, e.Left)
	return lines
}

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

func describeOpenInvite(i bus.InviteInfo) string {
	switch {
	case i.Reusable != nil:
		return fmt.Sprintf("the token of invite %s, for %s", i.ID, i.Reusable.Handles)
	case i.Handle != "":
		return fmt.Sprintf("invite %s, for %s", i.ID, i.Handle)
	}
	return "invite " + i.ID
}

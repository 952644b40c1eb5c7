package ui

import (
	"cmp"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/internal/wording"
)

// namedNote is a note about a change. The warning about a credential that stays valid also says whose it is.
type namedNote struct {
	consequence.Note
	Owner string `json:"owner,omitempty"` // the application, hook, issuer or invite
	Brief string `json:"brief,omitempty"` // identifies the credential in a list, if the warning is followed by steps

	// Credential holds the one credential that the warning is about, so that the page can offer to replace it.
	Credential bus.Credentials `json:"credential,omitzero"`
}

// describeConsequences returns the same notes as the command line. Those about credentials that stay valid come first,
// sorted by owner.
func describeConsequences(c bus.Consequences) []namedNote {
	var groups [][]namedNote // each is a warning and its steps
	add := func(owner, brief string, one bus.Credentials) {
		notes := withoutNames(consequence.Describe(bus.Consequences{Left: one}))
		notes[0].Owner, notes[0].Brief = owner, brief
		notes[0].Credential = one
		groups = append(groups, notes)
	}
	for _, t := range c.Left.Tokens {
		add(string(t.Handle), briefToken(t), bus.Credentials{Tokens: []bus.LoginTokenInfo{t}})
	}
	for _, u := range c.Left.Keys {
		add(string(u.Handle), "private key", bus.Credentials{Keys: []bus.UserInfo{u}})
	}
	for _, w := range c.Left.Workloads {
		add(string(w.Handle), "", bus.Credentials{Workloads: []bus.WorkloadInfo{w}})
	}
	for _, name := range c.Left.Issuers {
		add(string(name), "", bus.Credentials{Issuers: []bus.IssuerName{name}})
	}
	for _, h := range c.Left.Hooks {
		add(fmt.Sprintf("%s/%s", h.Room, h.Name), "", bus.Credentials{Hooks: []bus.HookInfo{h}})
	}
	for _, i := range c.Left.Invites {
		add(inviteeName(i), "", bus.Credentials{Invites: []bus.InviteInfo{i}})
	}

	// The sort is stable because the steps for a key refer to "its tokens listed above".
	slices.SortStableFunc(groups, func(a, b []namedNote) int { return cmp.Compare(a[0].Owner, b[0].Owner) })

	c.Left = bus.Credentials{UnmarkedUsers: c.Left.UnmarkedUsers}
	return append(slices.Concat(groups...), withoutNames(consequence.Describe(c))...)
}

func withoutNames(notes []consequence.Note) (converted []namedNote) {
	for _, note := range notes {
		converted = append(converted, namedNote{Note: note})
	}
	return converted
}

// briefToken returns words such as "login token ID (NAME) for account shop".
func briefToken(t bus.LoginTokenInfo) string {
	text := "login token " + t.ID
	if t.Name != "" {
		text += " (" + wording.Printable(t.Name) + ")"
	}
	if t.Account == "" {
		return text + " for the rooms"
	}
	return text + " for account " + string(t.Account)
}

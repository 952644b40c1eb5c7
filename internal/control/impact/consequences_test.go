package impact

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// summarizeConsequences returns all that c says, apart from the grants themselves.
func summarizeConsequences(c bus.Consequences) string {
	var words []string
	add := func(applies bool, format string, args ...any) {
		if applies {
			words = append(words, fmt.Sprintf(format, args...))
		}
	}
	add(c.Widens, "widens")
	add(c.Narrows, "narrows")
	add(c.LosesAccess, "loses access")
	for _, d := range c.Grants {
		add(true, "%s +%s -%s", d.Account, d.Added, d.Removed)
	}
	for i, list := range []bus.Credentials{c.Ended, c.Expiring, c.Left} {
		var names []string
		for _, u := range list.Keys {
			names = append(names, string(u.Handle))
		}
		for _, t := range list.Tokens {
			names = append(names, t.ID)
		}
		for _, h := range list.Hooks {
			names = append(names, string(h.Name))
		}
		for _, i := range list.Invites {
			names = append(names, i.ID)
		}
		add(len(names) > 0, "%s %s", []string{"ended", "expiring", "left"}[i], names)
	}
	add(len(c.LeftIn) > 0, "left in %s", c.LeftIn)
	return strings.Join(words, "; ")
}

func TestConsequencesOfGrants(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	key := record.RandomPublicKey()
	program := func() bus.UserAccess {
		rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"a.>", "b.>"}}}
		return bus.UserAccess{
			User:   bus.UserInfo{SignPub: key, Handle: "m", Role: bus.Member, Status: bus.Active, Machine: true},
			Grants: []bus.GrantInfo{{Account: "shop", AccountRights: rights}},
			Tokens: []bus.LoginTokenInfo{
				{ID: "own", Account: "shop", CreatedBy: key.NKey()},
				{ID: "given", Account: "shop", CreatedBy: "direct"},
				{ID: "revoked", Account: "shop", Ended: bus.TokenRevoked},
				{ID: "expired", Account: "shop", ExpiresAt: &now},
			},
		}
	}
	const lost = "shop +[] -[allow publish a.> allow publish b.>]; ended [own given]; left in [shop]"
	for _, c := range []struct {
		want string
		edit func(*bus.UserAccess)
	}{
		{"", func(a *bus.UserAccess) { a.Grants[0].Publish.Allow = []string{"b.>", "a.>"} }},
		{"widens; narrows; shop +[allow publish c.>] -[allow publish b.>]; left in [shop]", func(a *bus.UserAccess) { a.Grants[0].Publish.Allow[1] = "c.>" }},
		{"narrows; shop +[deny subscribe x] -[]; left in [shop]", func(a *bus.UserAccess) { a.Grants[0].Subscribe.Deny = []string{"x"} }},
		{"widens; shop +[full] -[allow publish a.> allow publish b.>]", func(a *bus.UserAccess) { a.Grants[0].AccountRights = bus.AccountRights{Mode: bus.AccountFull} }},
		{"narrows; shop +[at most 2 connections] -[]", func(a *bus.UserAccess) { a.Grants[0].MaxConnections = 2 }},
		{"narrows; shop +[until 2027-01-01T01:00:00Z] -[]; expiring [own given]", func(a *bus.UserAccess) {
			a.Grants[0].ExpiresAt = new(now.Add(time.Hour))
		}},
		{"widens; shop +[until 2027-01-01T01:00:00Z then full] -[]", func(a *bus.UserAccess) {
			a.Grants[0].ExpiresAt, a.Grants[0].Afterwards = new(now.Add(time.Hour)), &bus.NextGrant{Mode: bus.AccountFull}
		}},
		{"narrows; shop +[through a group] -[]", func(a *bus.UserAccess) { a.Grants[0].GrantedBy = bus.SSOActor }},
		{"shop +[default] -[]", func(a *bus.UserAccess) { a.Grants[0].Default = true }},
		{"narrows; loses access; " + lost, func(a *bus.UserAccess) { a.Grants = nil }},
		{"narrows; loses access; " + lost, func(a *bus.UserAccess) { a.Grants[0].ExpiresAt = &now }},
		{"widens; narrows; " + lost, func(a *bus.UserAccess) { a.Grants, a.Rooms = nil, []bus.RoomGrant{{Room: "ops", Role: bus.Reader}} }},
		{"ended [given]", func(a *bus.UserAccess) { a.User.Machine = false }},
		{"ended [own]", func(a *bus.UserAccess) { a.Tokens[0].Ended = bus.TokenRevoked }},
		{"ended [m own given]", func(a *bus.UserAccess) { a.User.SignPub = record.RandomPublicKey() }},
		{"narrows; loses access; ended [own given]; left in [shop]", func(a *bus.UserAccess) { a.User.Status = bus.Suspended }},
	} {
		after := program()
		c.edit(&after)
		if got := summarizeConsequences(ConsequencesOf(program(), after, now)); got != c.want {
			t.Errorf("got  %s\nwant %s", got, c.want)
		}
	}
}

func TestConsequencesOfOffBoarding(t *testing.T) {
	now := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	key := record.RandomPublicKey()
	invite := func(id, by string, days int) bus.InviteInfo {
		return bus.InviteInfo{ID: id, Status: bus.InviteOpen, CreatedBy: by, ExpiresAt: now.AddDate(0, 0, days)}
	}
	before := bus.UserAccess{
		User:  bus.UserInfo{SignPub: key, Handle: "ann", Role: bus.Admin, Status: bus.Active},
		Rooms: []bus.RoomGrant{{Room: "ops", Role: bus.Owner}},
		Seen: bus.Credentials{
			Keys:    []bus.UserInfo{{Handle: "ci", Status: bus.Suspended}, {Handle: "gone", Status: bus.Revoked}},
			Tokens:  []bus.LoginTokenInfo{{ID: "token"}, {ID: "old", ExpiresAt: &now}},
			Hooks:   []bus.HookInfo{{Name: "posts", Room: "ops"}, {Name: "elsewhere", Room: "lab"}, {Name: "reads", Room: "ops", Reads: true}},
			Invites: []bus.InviteInfo{invite("short", key.NKey(), 1), invite("long", key.NKey(), 90), invite("taken", "direct", 90)},
		},
	}
	const left = "left [ci token posts elsewhere taken]"
	for want, edit := range map[string]func(*bus.UserInfo){
		"": func(u *bus.UserInfo) { u.Handle = "anne" },
		"narrows; loses access; ended [ann reads short long]; " + left:        func(u *bus.UserInfo) { u.Status = bus.Revoked },
		"narrows; loses access; ended [reads short long]; " + left:            func(u *bus.UserInfo) { u.Status = bus.Suspended },
		"narrows; expiring [reads long]; " + left:                             func(u *bus.UserInfo) { u.ExpiresAt = new(now.AddDate(0, 0, 30)) },
		"narrows; ended [short long]; left [ci token elsewhere taken]":        func(u *bus.UserInfo) { u.Role = bus.Auditor },
		"ended [ann short long]; left [ci token posts elsewhere reads taken]": func(u *bus.UserInfo) { u.SignPub = record.RandomPublicKey() },
	} {
		after := before
		edit(&after.User)
		if got := summarizeConsequences(ConsequencesOf(before, after, now)); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

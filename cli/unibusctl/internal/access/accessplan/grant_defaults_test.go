package accessplan

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
)

// An entry that is silent about its inbox or its queue groups gets the safe default if it is new, and otherwise keeps
// what its holder has, with a note.
func TestSilentEntriesGetDefaultsOrKeepTheirAccess(t *testing.T) {
	const text = `version: 3
accounts:
  shop:
    users:
      ann: {presets: [call:b], expires: 2999-01-01, then: {access: subscribe-only}}
    groups:
      dev: {presets: [call:b]}
invites:
  - {handles: web-*, uses: 2, accounts: {shop: subscribe-only}}
`
	file, err := accessfile.Parse(strings.NewReader(text))
	if err != nil {
		t.Fatal(err)
	}
	shared := bus.AccountAccess{Account: "shop", Mode: bus.AccountPatterns, Presets: []bus.Preset{"call:a"}}
	withQueues := bus.AccountAccess{Account: "shop", Mode: bus.AccountSubscribeOnly}
	existing := State{
		Grants:  []bus.GrantInfo{{AccountAccess: shared, Handle: "ann", Afterwards: &bus.NextGrant{AccountRights: withQueues.AccountRights}}},
		SSO:     bus.SSOSettings{Groups: []bus.SSOGroup{{Group: "dev", Accounts: []bus.AccountAccess{shared}}}},
		Invites: []bus.InviteInfo{{Status: bus.InviteOpen, Reusable: &bus.InviteReuse{Handles: "web-*"}, Accounts: []bus.AccountAccess{withQueues}}},
	}

	for _, c := range []struct {
		state   State
		isKept  bool
		holders []string
	}{
		{existing, true, []string{"ann in shop, group dev in shop", "ann in shop, the invite for web-* in shop"}},
		{State{}, false, nil}, // second, to show that completing a file doesn't change the original
	} {
		completed, notes := withGrantDefaults(file, c.state)
		ann := completed.Accounts["shop"].Users["ann"]
		for _, entry := range []accessfile.Grant{ann, ann.Then.Grant(), completed.Accounts["shop"].Groups["dev"], completed.Invites[0].Accounts["shop"]} {
			rights, err := entry.Permissions()
			if isKept := rights.UsesDefaultInbox() || rights.IsSubscribeOnlyWithQueueGroups(); err != nil || rights.NeedsDefaults() || isKept != c.isKept {
				t.Errorf("kept %t: %s, %v", c.isKept, rights, err)
			}
		}

		if len(notes) != len(c.holders) {
			t.Fatalf("notes %q", notes)
		}
		for i, note := range notes {
			if !strings.Contains(strings.ReplaceAll(note, " and ", ", "), c.holders[i]) {
				t.Errorf("the note lacks %q: %s", c.holders[i], note)
			}
		}
	}
}

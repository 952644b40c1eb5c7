package change

import (
	"fmt"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// A service of level 9 would take a grant with only presets for one that allows everything.
func TestExtendedRightsNeedLevel10(t *testing.T) {
	for _, rights := range []bus.AccountRights{
		{Presets: []bus.Preset{"serve:prices"}},
		{Responses: bus.NewResponses(0, 0)},
		{Inbox: bus.PrivateInbox},
		{Subscribe: bus.SubjectPatterns{Deny: []string{"jobs.> workers"}}},
		{Publish: bus.SubjectPatterns{Allow: []string{"status.{handle}"}}},
	} {
		rights.Mode = bus.AccountPatterns
		given := []bus.AccountAccess{{Account: "shop", AccountRights: rights}}
		state := access.State{Level: stream.Level9}
		_, grantErr := grantAccount(state, "direct", bus.User{Handle: "bob", Status: bus.Active}, "shop", bus.GrantChange{Rights: &rights})
		groupErr := checkSSOLevel(state, bus.SSOSettings{Groups: []bus.SSOGroup{{Group: "dev", Accounts: given}}}, bus.SSOSettings{})
		for _, err := range []error{grantErr, groupErr} {
			if !strings.Contains(fmt.Sprint(err), "level 10") {
				t.Errorf("%s at level 9: %v", rights, err)
			}
		}
		if err := checkGrantableAccounts(access.State{Level: stream.Level10}, given); err != nil {
			t.Errorf("%s at level 10: %v", rights, err)
		}
	}
}

// A service of level 11 rejects a record with a preset that it doesn't know, which would lock the user out.
func TestReadStreamNeedsLevel12(t *testing.T) {
	for _, rights := range []bus.AccountRights{bus.ReadOnlyRights(), {Mode: bus.AccountPatterns, Presets: []bus.Preset{"read-stream:ORDERS"}}} {
		given := []bus.AccountAccess{{Account: "shop", AccountRights: rights}}
		for level, isRejected := range map[stream.Level]bool{stream.Level9: true, stream.Level11: true, stream.Level12: false} {
			state := access.State{Level: level}
			_, grantErr := grantAccount(state, "direct", bus.User{Handle: "bob", Status: bus.Active}, "shop", bus.GrantChange{Rights: &rights})
			groupErr := checkSSOLevel(state, bus.SSOSettings{Groups: []bus.SSOGroup{{Group: "dev", Accounts: given}}}, bus.SSOSettings{})
			for _, err := range []error{grantErr, groupErr} {
				if (err != nil) != isRejected || (isRejected && !strings.Contains(err.Error(), "read-stream preset need a cluster of level 12")) {
					t.Errorf("%s at level %d: %v", rights, level, err)
				}
			}
		}
	}
}

package transition

import (
	"math/rand/v2"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

func presets(names ...bus.Preset) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Presets: names}
}

func mayPublish(allow, deny []string) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: allow, Deny: deny}}
}

func responses(count int) bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Responses: bus.NewResponses(count, 0)}
}

func privateInbox() bus.AccountRights {
	return bus.AccountRights{Mode: bus.AccountPatterns, Inbox: bus.PrivateInbox}
}

func mustGrant(t *testing.T, c Change, u record.User, asked bus.GrantChange) record.User {
	t.Helper()
	next, err := c.Grant(u, "shop", asked)
	if err != nil {
		t.Fatalf("%v with %v: %v", u.AccountGrants(), asked.Rights, err)
	}
	return next
}

func TestAmendExtendedRights(t *testing.T) {
	inboxes := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{"_INBOX.>", "a"}}}
	for want, steps := range map[string][]bus.AccountRights{
		"preset serve:b, deny publish x":                      {presets("serve:a"), mayPublish(nil, []string{"x"}), presets("serve:b")},
		"preset call:a, private inbox _INBOX.bob":             {privateInbox(), presets("call:a")},
		"allow subscribe a, private inbox _INBOX.bob":         {inboxes, privateInbox()},
		"preset serve:a":                                      {mayPublish([]string{"x"}, []string{">"}), presets("serve:a")},
		"allow publish x, " + bus.NewResponses(1, 0).String(): {responses(1), mayPublish([]string{"x"}, nil)},

		"preset call:a, deny subscribe $JS.> $KV.> $O.>, " + bus.DefaultInboxTerm: {{Mode: bus.AccountSubscribeOnly}, presets("call:a")},
	} {
		c, u := New("admin", time.Now()), record.User{Handle: "bob"}
		for _, named := range steps {
			u = mustGrant(t, c, u, record.ChangeRights(&named, false))
		}
		if got, _ := u.GrantFor("shop", c.At); got.String() != want || got.Validate() != nil {
			t.Errorf("got %s, want %s", got.AccountRights, want)
		}
	}
}

func TestGroupsAndInvitesFillInTheHandle(t *testing.T) {
	rights := mayPublish([]string{"status.{handle}"}, nil)
	rights.Presets, rights.Inbox = []bus.Preset{"write-bucket:home-{handle}"}, bus.PrivateInbox
	given := []bus.AccountAccess{{Account: "shop", AccountRights: rights}}
	c := New("admin", time.Now())
	for _, u := range []record.User{c.SetGroupGrants(record.User{Handle: "bob"}, given), c.GrantToHost(record.User{Handle: "bob"}, given, record.User{})} {
		if got, _ := u.GrantFor("shop", c.At); got.String() != "preset write-bucket:home-bob, allow publish status.bob, private inbox _INBOX.bob" {
			t.Errorf("bob has %s", got.AccountRights)
		}
	}
	if rights.Publish.Allow[0] != "status.{handle}" {
		t.Error("the next user would get the handle of this one")
	}
}

// The two rules hold for random commands with responses, presets, inboxes and queue groups, which the sets of TestGrantModel cannot
// express: a command leaves what it does not name, for a member of a group too, and no expiry widens what it has limited.
func TestExtendedRightsKeepTheRules(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	random := rand.New(rand.NewPCG(3, 4))
	queue := bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{"jobs.> {handle}"}}}
	commands := []bus.AccountRights{
		presets("read-bucket:a"), presets("write-bucket:a", "serve:b"), presets("serve:b"), responses(1), responses(5), privateInbox(), queue,
		mayPublish([]string{"x", "y"}, nil), mayPublish([]string{"x"}, nil), mayPublish(nil, []string{"y"}),
	}
	pick := func() bus.AccountRights { return commands[random.IntN(len(commands))] }
	isSame := func(a, b bus.AccountRights) bool { return findExcess(a, b) == "" && findExcess(b, a) == "" }
	c := New("admin", time.Now())
	expiry := c.At.Add(time.Hour)
	for range 2000 {
		group := amendRights(amendRights(pick(), pick()), pick())
		u := c.SetGroupGrants(record.User{Handle: "bob", Account: &bus.Account{}}, []bus.AccountAccess{{Account: "shop", AccountRights: group}})
		for range 3 {
			named := pick()
			asked := record.ChangeRights(&named, false)
			if random.IntN(4) == 0 {
				asked.Expires, asked.ExpiresAt, asked.Temporary = true, &expiry, true
			}
			before, _ := u.GrantFor("shop", c.At)
			hadLater, _ := u.GrantFor("shop", expiry)
			u = mustGrant(t, c, u, asked)
			after, _ := u.GrantFor("shop", c.At)
			hasLater, hasAccessLater := u.GrantFor("shop", expiry)
			wanted := amendRights(before.AccountRights, named.For("bob"))
			staysInGroup := before.IsByGroup() && isWithin(wanted, group.For("bob"))
			switch {
			case wanted.IsExtended() && !isSame(after.AccountRights, wanted):
				t.Fatalf("group %s: %s with %s gives %s, want %s", group, before.AccountRights, named, after.AccountRights, wanted)
			case staysInGroup != after.IsByGroup():
				t.Fatalf("group %s: %s with %s ends with the group: %t", group, before.AccountRights, named, after.IsByGroup())
			case after.ExpiresAt != nil && hasAccessLater && !natsperm.Includes(hadLater.AccountRights, hasLater.AccountRights):
				t.Fatalf("group %s: %s widens %s to %s at the expiry", group, named, hadLater.AccountRights, hasLater.AccountRights)
			}
		}
	}
}

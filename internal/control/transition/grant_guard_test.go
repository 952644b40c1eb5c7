package transition

import (
	"errors"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

var (
	fullRights    = bus.AccountRights{Mode: bus.AccountFull}
	subscribeOnly = bus.AccountRights{Mode: bus.AccountSubscribeOnly}
)

func inHours(n int) Change {
	return New("admin", time.Date(2030, 1, 1, n, 0, 0, 0, time.UTC))
}

func amending(r bus.AccountRights) bus.GrantChange { return record.ChangeRights(&r, false) }

func untilHour(n int, r bus.AccountRights) bus.GrantChange {
	return bus.GrantChange{Rights: &r, Expires: true, ExpiresAt: new(inHours(n).At), Temporary: true}
}

func inGroup(u record.User, r bus.AccountRights) record.User {
	u.Account = &bus.Account{}
	return inHours(0).SetGroupGrants(u, []bus.AccountAccess{{Account: "shop", AccountRights: r}})
}

// The guard judges the result, and so refuses what a faulty transition would make of one more deny.
func TestGuardFindsWhatIsNotNamed(t *testing.T) {
	c, asked := inHours(0), amending(mayPublish(nil, []string{"a.x"}))
	first := untilHour(1, mayPublish([]string{"a.>"}, []string{"a.secret"}))
	first.MaxConnections = new(bus.ConnectionLimit(2))
	own := mustGrant(t, c, record.User{}, first)
	for name, fault := range map[string]struct {
		user record.User
		edit func(*record.AccountGrant)
		want string
	}{
		"a subject":     {own, func(g *record.AccountGrant) { g.Publish.Allow = []string{"b"} }, "publish to b"},
		"a lifted deny": {own, func(g *record.AccountGrant) { g.Publish.Deny = nil }, "publish to a.>"},
		"a longer time": {own, func(g *record.AccountGrant) { g.ExpiresAt = nil }, "publish to a.>"},
		"a later grant": {own, func(g *record.AccountGrant) { g.Afterwards = new(fullGrant("shop")) }, "use every subject"},
		"connections":   {own, func(g *record.AccountGrant) { g.MaxConnections = 3 }, "open more connections"},
		"responses":     {own, func(g *record.AccountGrant) { g.Responses = responses(1).Responses }, "send " + responses(1).String()},
		"no group": {
			inGroup(record.User{}, fullRights), func(g *record.AccountGrant) { g.LimitsGroup = false }, "keep the account without their groups",
		},
	} {
		g, _ := mustGrant(t, c, fault.user, asked).OwnGrant("shop", c.At)
		fault.edit(&g)
		gain := findUnrequestedGain(fault.user, withDirectGrant(fault.user, g), "shop", c.At, c.scopeOf(c.grantsOf(fault.user, "shop"), asked))
		if gain == nil || gain.what != fault.want {
			t.Errorf("%s: %+v", name, gain)
		}
	}
}

func TestRefusalNamesTheCommand(t *testing.T) {
	c := inHours(0)
	u := mustGrant(t, c, record.User{Handle: "web"}, untilHour(1, presets("write-bucket:carts")))
	u = mustGrant(t, c, u, amending(mayPublish(nil, []string{">"})))
	_, err := c.Grant(u, "shop", amending(mayPublish([]string{"status.>"}, nil)))
	const want = "if you intend to allow that, grant it explicitly: unibusctl account grant shop web --full --preset write-bucket:carts --allow-publish 'status.>' --expires 2030-01-01T01:00:00Z"
	if refusal, ok := errors.AsType[*bus.Error](err); !ok || refusal.Code != bus.Conflict || refusal.Hint != want {
		t.Errorf("%#v", err)
	}
}

// A pattern whose wildcard leaks, or that has a queue group, is named like any other.
func TestGuardAcceptsLeaksAndQueueGroups(t *testing.T) {
	u := mustGrant(t, inHours(0), record.User{}, amending(presets("serve:a/orders.*")))
	for _, pattern := range []string{"orders.*.created", "orders.* workers", "jobs v1.*", "*"} {
		u = mustGrant(t, inHours(0), u, amending(bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: []string{pattern}}}))
	}
}

// A grant without flags gives what would have lasted, and is refused if the record does not say what that is.
func TestFormerRightsAreThoseThatLast(t *testing.T) {
	c, member := inHours(2), inGroup(record.User{}, subscribeOnly)
	expired := mustGrant(t, inHours(0), record.User{}, untilHour(1, subscribeOnly))
	excepted := mustGrant(t, c, member, untilHour(3, fullRights))
	limited := withoutGroups(mustGrant(t, c, member, bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(2))}))
	for name, former := range map[string]struct {
		user record.User
		want string
	}{
		"an expired grant":               {expired, "subscribe-only (with queue groups)"},
		"an exception after it":          {mustGrant(t, c, expired, untilHour(3, fullRights)), "subscribe-only (with queue groups)"},
		"other rights after it":          {mustGrant(t, c, expired, untilHour(3, presets("call:a"))), ""},
		"a member's revoked exception":   {c.RevokeGrant(excepted, "shop"), "subscribe-only (with queue groups)"},
		"a former member's exception":    {withoutGroups(excepted), ""},
		"a former member's limit":        {limited, ""},
		"the same with a revoke as well": {c.RevokeGrant(limited, "shop"), ""},
	} {
		u, err := inHours(4).Grant(former.user, "shop", bus.GrantChange{})
		if got, _ := u.GrantFor("shop", inHours(4).At); got.String() != former.want || (err != nil) != (former.want == "") {
			t.Errorf("%s: %s, %v", name, got.AccountRights, err)
		}
	}
}

// Rights that a group has too are a limit, even if they leave out a deny that they do not need.
func TestNarrowerRightsStayWithTheGroup(t *testing.T) {
	member := inGroup(record.User{}, mayPublish(nil, []string{"secret.>"}))
	u := mustGrant(t, inHours(0), member, bus.GrantChange{Rights: new(mayPublish([]string{"orders.>"}, nil))})
	if g, _ := u.GrantFor("shop", inHours(0).At); !g.IsByGroup() || g.String() != "allow publish orders.>, deny publish secret.>" {
		t.Errorf("%+v", g)
	}
}

func TestLimitOverlapsGroup(t *testing.T) {
	u := mustGrant(t, inHours(0), inGroup(record.User{}, fullRights), amending(mayPublish([]string{"orders.*.created"}, nil)))
	for _, region := range []string{"eu", "us", "eu"} {
		u = inGroup(u, mayPublish([]string{"orders." + region + ".>"}, nil))
		if g, _ := u.GrantFor("shop", inHours(0).At); g.String() != "allow publish orders."+region+".created" {
			t.Errorf("in %s: %s", region, g.AccountRights)
		}
	}
}

package transition

import (
	"strings"
	"testing"

	"unibus.internal/bus"
)

// A grant request reports exactly the access that it gives without naming it.
func TestImpliedByGrant(t *testing.T) {
	c := inHours(0)
	nobody := bus.User{Handle: "bob"}
	with := func(request bus.GrantChange) bus.User { return mustGrant(t, c, nobody, request) }
	maySubscribe := func(allow, deny []string) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: allow, Deny: deny}}
	}
	expiresAt := func(hour int) bus.GrantChange {
		return bus.GrantChange{Expires: true, ExpiresAt: new(inHours(hour).At)}
	}

	orders := []string{"orders.>"}
	onlyPublishes := mayPublish(orders, nil)
	onlyPublishes.Subscribe.Deny = []string{">"}
	readOnly := bus.ChangeRights(new(bus.ReadOnlyRights()), true /* replace */)
	readsOrders, _ := bus.ReadOnlyRightsWith(maySubscribe(orders, nil))
	twoConnections := bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(2))}
	hidesStream := amending(mayPublish(nil, []string{"$JS.API.STREAM.MSG.GET.HR"}))
	const outlasts = "keep this access after leaving their single sign-on group"

	for name, tt := range map[string]struct {
		user    bus.User
		request bus.GrantChange
		want    string
	}{
		"no flags":                 {nobody, bus.GrantChange{}, ""},
		"only a default account":   {nobody, bus.GrantChange{Default: true}, ""},
		"full access with a limit": {nobody, bus.GrantChange{Rights: &fullRights, MaxConnections: twoConnections.MaxConnections}, ""},
		"both directions":          {nobody, amending(onlyPublishes), ""},
		"a preset":                 {nobody, amending(presets("read-bucket:carts")), ""},
		"first read-only access":   {nobody, readOnly, ""},

		"only a limit":     {nobody, twoConnections, "be able to use every subject, and delete any stream"},
		"only an expiry":   {nobody, expiresAt(1), "be able to use every subject, and delete any stream"},
		"only a deny rule": {nobody, amending(mayPublish(nil, orders)), "be able to publish and subscribe to every subject that isn't denied"},
		"only subscribing": {nobody, amending(maySubscribe(orders, nil)), "be able to publish to every subject that isn't denied"},
		"only publishing":  {nobody, amending(mayPublish(orders, nil)), "be able to subscribe to every subject that isn't denied"},

		"limit on a grant":         {with(bus.GrantChange{}), twoConnections, ""},
		"deny rule on a grant":     {with(bus.GrantChange{}), amending(mayPublish(nil, orders)), ""},
		"full to read-only":        {with(bus.GrantChange{}), readOnly, ""},
		"read-only, with subjects": {with(readOnly), bus.ChangeRights(&readsOrders, true /* replace */), ""},
		"longer read-only access":  {with(untilHour(1, bus.ReadOnlyRights())), untilHour(2, bus.ReadOnlyRights()), ""},
		"a later expiry":           {with(untilHour(1, onlyPublishes)), expiresAt(2), ""},
		"a named promotion":        {with(amending(onlyPublishes)), untilHour(1, fullRights), ""},

		"read-only widens":            {with(amending(onlyPublishes)), readOnly, "be able to read every stream in the account"},
		"read-only drops a deny rule": {with(hidesStream), readOnly, "be able to read every stream in the account"},
		"read-only after revocation":  {c.RevokeGrant(with(hidesStream), "shop"), readOnly, "be able to read every stream in the account"},
		"subscribe-only drops a deny rule": {
			with(amending(maySubscribe(nil, orders))), amending(subscribeOnly), "be able to subscribe to every subject that isn't denied",
		},
		"former permissions return": {
			c.RevokeGrant(with(amending(onlyPublishes)), "shop"), amending(maySubscribe([]string{"news"}, nil)), "be able to publish to orders.>",
		},

		"limit on a group":   {inGroup(nobody, fullRights), readOnly, ""},
		"beyond a group":     {inGroup(nobody, onlyPublishes), bus.GrantChange{Rights: &fullRights}, outlasts},
		"read-only in group": {inGroup(nobody, onlyPublishes), readOnly, "be able to read every stream in the account; " + outlasts},
		"later permissions begin earlier": {
			mustGrant(t, c, with(amending(presets("publish:b"))), untilHour(5, presets("publish:a"))), expiresAt(1),
			"be able to publish to b from 2030-01-01T01:00:00Z",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var texts []string
			for _, implied := range c.ImpliedByGrant(tt.user, mustGrant(t, c, tt.user, tt.request), "shop", tt.request) {
				texts = append(texts, implied.Text)
			}
			if got := strings.Join(texts, "; "); got != tt.want {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

// The suggested flags repeat a user's former restrictions, and otherwise give read-only access.
func TestSuggestedFlags(t *testing.T) {
	c := inHours(0)
	nobody := bus.User{Handle: "bob"}
	revoked := func(request bus.GrantChange) bus.User { return c.RevokeGrant(mustGrant(t, c, nobody, request), "shop") }

	for want, users := range map[string][]bus.User{
		"--read-only":                    {nobody, revoked(bus.GrantChange{}), revoked(bus.GrantChange{Rights: new(bus.ReadOnlyRights())})},
		"--subscribe-only":               {revoked(amending(subscribeOnly))},
		"--full --preset publish:orders": {revoked(amending(presets("publish:orders")))},
		"--read-only --expires TIME":     {mustGrant(t, c, nobody, untilHour(1, fullRights))},
	} {
		for _, u := range users {
			if got := strings.Join(inHours(2).SuggestedFlags(u, "shop"), " "); got != want {
				t.Errorf("after %v: got %q, want %q", u.AccountGrants(), got, want)
			}
		}
	}
}

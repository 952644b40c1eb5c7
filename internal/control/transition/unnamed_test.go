package transition

import (
	"errors"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// A grant request is rejected exactly if it gives access without naming it, and the hint then offers a way to name it.
func TestGrantNamed(t *testing.T) {
	c := inHours(0)
	nobody := record.User{Handle: "bob"}
	with := func(request bus.GrantChange) record.User { return mustGrant(t, c, nobody, request) }
	maySubscribe := func(allow, deny []string) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Allow: allow, Deny: deny}}
	}
	expiresAt := func(hour int) bus.GrantChange {
		return bus.GrantChange{Expires: true, ExpiresAt: new(inHours(hour).At)}
	}

	orders := []string{"orders.>"}
	onlyPublishes := mayPublish(orders, nil)
	onlyPublishes.Subscribe.Deny = []string{">"}
	readOnly := record.ChangeRights(new(bus.ReadOnlyRights()), true /* replace */)
	readsOrders, _ := bus.ReadOnlyRightsWith(maySubscribe(orders, nil))
	twoConnections := bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(2))}
	hidesStream := amending(mayPublish(nil, []string{"$JS.API.STREAM.MSG.GET.HR"}))
	watcher := bus.GrantChange{Rights: new(bus.SubscribeOnlyRights())}
	worker := bus.GrantChange{Rights: new(subscribeOnly.WithSharedAccessNamed())}
	const outlasts = "keep access after leaving their single sign-on group"

	for name, tt := range map[string]struct {
		user    record.User
		request bus.GrantChange
		want    string
	}{
		"no flags":                 {nobody, bus.GrantChange{}, ""},
		"only a default account":   {nobody, bus.GrantChange{Default: true}, ""},
		"full access with a limit": {nobody, bus.GrantChange{Rights: &fullRights, MaxConnections: twoConnections.MaxConnections}, ""},
		"both directions":          {nobody, amending(onlyPublishes), ""},
		"a preset":                 {nobody, amending(presets("read-bucket:carts")), ""},
		"first read-only access":   {nobody, readOnly, ""},

		"only a limit":     {nobody, twoConnections, "be able to use every subject and delete any stream"},
		"only an expiry":   {nobody, expiresAt(1), "be able to use every subject and delete any stream"},
		"only a deny rule": {nobody, amending(mayPublish(nil, orders)), "be able to publish and subscribe to every subject that isn't denied"},
		"only subscribing": {nobody, amending(maySubscribe(orders, nil)), "be able to publish to every subject that isn't denied"},
		"only publishing":  {nobody, amending(mayPublish(orders, nil)), "be able to subscribe to every subject that isn't denied"},

		"one direction replaces": {
			nobody, bus.GrantChange{Rights: new(maySubscribe(orders, nil))}, "be able to publish to every subject that isn't denied",
		},
		"a replacement opens a direction": {
			with(amending(onlyPublishes)), bus.GrantChange{Rights: new(mayPublish(orders, nil))}, "be able to subscribe to every subject that isn't denied",
		},
		"a replacement prolongs a direction": {
			with(untilHour(1, fullRights)),
			bus.GrantChange{Rights: new(maySubscribe(orders, nil)), Expires: true},
			"be able to publish to every subject that isn't denied from 2030-01-01T01:00:00Z",
		},
		"a named direction":        {nobody, record.GrantExactly(maySubscribe(orders, nil)), ""},
		"named read-only access":   {with(amending(onlyPublishes)), record.GrantExactly(bus.ReadOnlyRights()), ""},
		"repeating a stored grant": {with(amending(mayPublish(orders, nil))), bus.GrantChange{Rights: new(mayPublish(orders, nil))}, ""},
		"renewing a stored grant":  {with(untilHour(1, mayPublish(orders, nil))), untilHour(2, mayPublish(orders, nil)), ""},
		"renewing an ended grant":  {c.RevokeGrant(with(amending(onlyPublishes)), "shop"), expiresAt(1), "be able to publish to orders.>"},

		"limit on a grant":         {with(bus.GrantChange{}), twoConnections, ""},
		"deny rule on a grant":     {with(bus.GrantChange{}), amending(mayPublish(nil, orders)), ""},
		"full to read-only":        {with(bus.GrantChange{}), readOnly, ""},
		"read-only, with subjects": {with(readOnly), record.ChangeRights(&readsOrders, true /* replace */), ""},
		"longer read-only access":  {with(untilHour(1, bus.ReadOnlyRights())), untilHour(2, bus.ReadOnlyRights()), ""},
		"a later expiry":           {with(untilHour(1, onlyPublishes)), expiresAt(2), ""},
		"a named promotion":        {with(amending(onlyPublishes)), untilHour(1, fullRights), ""},

		"named queue groups": {with(watcher), worker, ""},
		"queue groups drop a deny rule": {
			with(amending(maySubscribe(nil, orders))), worker, "be able to subscribe to every subject that isn't denied",
		},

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
		"read-only in group": {inGroup(nobody, onlyPublishes), readOnly, "be able to read every stream in the account"},
		"later permissions begin earlier": {
			mustGrant(t, c, with(amending(presets("publish:b"))), untilHour(5, presets("publish:a"))), expiresAt(1),
			"be able to publish to b from 2030-01-01T01:00:00Z",
		},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := c.GrantNamed(tt.user, "shop", tt.request)
			if tt.want == "" {
				if err != nil {
					t.Fatal(err)
				}
				return
			}

			rejection, _ := errors.AsType[*bus.Error](err)
			if rejection == nil || !strings.Contains(rejection.Msg, "bob would "+tt.want+", which") {
				t.Fatalf("got %v, want %q", err, tt.want)
			}
			t.Log(rejection.Hint)
			if strings.Count(rejection.Hint, ": unibusctl account ") < 2 && name != "read-only widens" {
				t.Errorf("the hint offers no choice: %q", rejection.Hint)
			}
		})
	}
}

// Giving queue groups to a temporary subscribe-only user doesn't widen the permissions that follow.
func TestQueueGroupsKeepLaterPermissions(t *testing.T) {
	c := inHours(0)
	onlyNews := mayPublish(nil, []string{">"})
	onlyNews.Subscribe.Allow = []string{"news"}
	u := mustGrant(t, c, mustGrant(t, c, record.User{Handle: "bob"}, amending(onlyNews)), untilHour(1, bus.SubscribeOnlyRights()))

	u, err := c.GrantNamed(u, "shop", bus.GrantChange{Rights: new(subscribeOnly.WithSharedAccessNamed())})
	if later, _ := u.GrantFor("shop", inHours(2).At); err != nil || !natsperm.Includes(onlyNews, later.AccountRights) {
		t.Errorf("got %v, and later %v", err, later)
	}
}

// The error lists the flags for each thing that the admin may have meant, the narrowest first.
func TestUnnamedAccessHints(t *testing.T) {
	c := inHours(0)
	twoConnections := bus.GrantChange{MaxConnections: new(bus.ConnectionLimit(2))}

	_, limitErr := c.GrantNamed(record.User{Handle: "bob"}, "shop", twoConnections)
	_, newUserErr := c.GrantNamedToNewUser("bob", "shop", amending(mayPublish([]string{"orders.>"}, nil)))
	_, noPublishingErr := c.GrantNamedToNewUser("bob", "shop", amending(mayPublish(nil, []string{">"})))
	_, noSubscribingErr := c.GrantNamedToNewUser("bob", "shop", amending(bus.AccountRights{
		Mode: bus.AccountPatterns, Subscribe: bus.SubjectPatterns{Deny: []string{">"}},
	}))
	for err, want := range map[error]string{
		noPublishingErr:  "to only allow live messages: use the flags --subscribe-only; to allow that: use the flags --full --deny-publish '>'",
		noSubscribingErr: "to allow that: use the flags --full --deny-subscribe '>'",
		limitErr: "for read-only access: unibusctl account grant shop bob --read-only --max-connections 2; " +
			"to allow that: unibusctl account grant shop bob --full --max-connections 2",
		newUserErr: "to allow nothing else: use the flags --allow-publish 'orders.>' --deny-subscribe '>'; " +
			"to also allow replies: use the flags --allow-publish 'orders.>' --private-inbox; " +
			"to allow that: use the flags --full --allow-publish 'orders.>'",
	} {
		if rejection, _ := errors.AsType[*bus.Error](err); rejection == nil || rejection.Hint != want {
			t.Errorf("got %#v, want the hint %q", rejection, want)
		}
	}
}

// The suggested flags repeat a user's former restrictions, and otherwise give read-only access.
func TestSuggestedFlags(t *testing.T) {
	c := inHours(0)
	nobody := record.User{Handle: "bob"}
	revoked := func(request bus.GrantChange) record.User {
		return c.RevokeGrant(mustGrant(t, c, nobody, request), "shop")
	}

	for want, users := range map[string][]record.User{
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

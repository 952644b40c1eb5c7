package transition

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
)

// Patterns change the lists that they name, and a deny pattern never widens a grant.
func TestAmendRights(t *testing.T) {
	type patterns = bus.SubjectPatterns
	rights := func(publish, subscribe patterns) bus.AccountRights {
		return bus.AccountRights{Mode: bus.AccountPatterns, Publish: publish, Subscribe: subscribe}
	}
	orders := patterns{Allow: []string{"orders.>"}, Deny: []string{"orders.secret"}}
	denyHR, allowLogs := patterns{Deny: []string{"hr.>"}}, patterns{Allow: []string{"logs.>"}}
	subscribeOnly := bus.AccountRights{Mode: bus.AccountSubscribeOnly}
	for _, have := range []bus.AccountRights{{Mode: bus.AccountFull}, subscribeOnly, rights(orders, orders)} {
		for _, named := range []bus.AccountRights{rights(denyHR, patterns{}), rights(patterns{}, denyHR)} {
			got := amendRights(have, named)
			if !natsperm.Includes(have, got) || !natsperm.Includes(named, got) || !got.Equal(amendRights(got, named)) {
				t.Errorf("%s with %s gives %s", have, named, got)
			}
		}
	}
	want := rights(patterns{Allow: allowLogs.Allow, Deny: orders.Deny}, orders)
	if got := amendRights(rights(orders, orders), rights(allowLogs, patterns{})); !got.Equal(want) {
		t.Errorf("another allow list gives %s", got)
	}
	if got := amendRights(subscribeOnly, rights(allowLogs, patterns{})); len(got.Publish.Deny) > 0 || len(got.Subscribe.Deny) == 0 {
		t.Errorf("an allow list for a subscriber gives %s", got)
	}
}

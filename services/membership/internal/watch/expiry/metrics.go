package expiry

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
)

var (
	expiringDesc = prometheus.NewDesc("unibus_expiring",
		"Credentials and permissions that are in use and expire soon, excluding short-lived ones. The kind is token, user, grant, "+
			"membership, hook, invite or certificate. The holder is program, person or node.", []string{"kind", "holder"}, nil)
	tokensDesc = prometheus.NewDesc("unibus_login_tokens_expiring",
		"Machine users' login tokens that expire within a week. Tokens issued for less than two weeks are not counted.", nil, nil)
	machinesDesc = prometheus.NewDesc("unibus_machines_expiring",
		"Machine users that expire or lose access to an account within a week. Access given for less than two weeks is not counted.", nil, nil)
)

// holdersByKind has the labels of all series of unibus_expiring.
var holdersByKind = map[bus.ExpiryKind][]holder{
	bus.ExpiryOfToken:       {holderApplication, holderPerson},
	bus.ExpiryOfUser:        {holderApplication, holderPerson},
	bus.ExpiryOfGrant:       {holderApplication, holderPerson},
	bus.ExpiryOfMembership:  {holderApplication, holderPerson},
	bus.ExpiryOfHook:        {holderApplication},
	bus.ExpiryOfInvite:      {holderApplication},
	bus.ExpiryOfCertificate: {holderNode},
}

// Collector exports the number of items that expire soon.
type Collector struct {
	List func() []Item
	Now  func() time.Time
}

// Describe implements prometheus.Collector.
func (Collector) Describe(to chan<- *prometheus.Desc) {
	to <- expiringDesc
	to <- tokensDesc
	to <- machinesDesc
}

// Collect implements prometheus.Collector. It reports how many credentials and grants expire soon, for each kind and
// type of holder, and the machine users' expiries within a week.
func (c Collector) Collect(to chan<- prometheus.Metric) {
	gauge := func(desc *prometheus.Desc, value int, labels ...string) {
		to <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(value), labels...)
	}

	items := c.List()
	for kind, holders := range holdersByKind {
		for _, h := range holders {
			gauge(expiringDesc, countSoon(items, kind, h), string(kind), string(h))
		}
	}

	tokens, machines := countExpiringWithinWeek(items, c.Now())
	gauge(tokensDesc, tokens)
	gauge(machinesDesc, machines)
}

func countSoon(items []Item, kind bus.ExpiryKind, h holder) (n int) {
	for _, i := range items {
		if i.Soon && i.Kind == kind && i.holder == h {
			n++
		}
	}
	return n
}

// countExpiringWithinWeek counts the machine users' tokens that expire within a week, and the machine users that expire
// or lose access to an account in that time.
func countExpiringWithinWeek(items []Item, now time.Time) (tokens, machines int) {
	affected := map[bus.UserKey]bool{}
	for _, item := range items {
		switch {
		case !item.Soon, item.holder != holderApplication, item.ExpiresAt.Sub(now) > minNotice: // not due for renewal, not a machine user's, or more than a week away
		case item.Kind == bus.ExpiryOfToken:
			tokens++
		case item.Kind == bus.ExpiryOfUser, item.Kind == bus.ExpiryOfGrant:
			affected[item.user] = true
		}
	}
	return tokens, len(affected)
}

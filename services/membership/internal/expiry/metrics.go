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
	bus.ExpiryOfToken:       {program, person},
	bus.ExpiryOfUser:        {program, person},
	bus.ExpiryOfGrant:       {program, person},
	bus.ExpiryOfMembership:  {program, person},
	bus.ExpiryOfHook:        {program},
	bus.ExpiryOfInvite:      {program},
	bus.ExpiryOfCertificate: {node},
}

// Collector exports the counts of the list.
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

// Collect implements prometheus.Collector.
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
	tokens, machines := countLastWeek(items, c.Now())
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

// countLastWeek counts the tokens of machines that end within a week, and the machines that then end or lose a grant.
func countLastWeek(items []Item, now time.Time) (tokens, machines int) {
	losing := map[bus.UserKey]bool{}
	for _, i := range items {
		switch {
		case !i.Soon, i.holder != program, i.ExpiresAt.Sub(now) > minNotice:
		case i.Kind == bus.ExpiryOfToken:
			tokens++
		case i.Kind == bus.ExpiryOfUser, i.Kind == bus.ExpiryOfGrant:
			losing[i.user] = true
		}
	}
	return tokens, len(losing)
}

package ui

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	rateInterval     = 10 * time.Second // how often the nodes measure
	rateHistory      = time.Hour
	maxListedSources = 8
)

// ratesView holds the messages per second that users publish in the whole cluster.
type ratesView struct {
	Points  []ratePoint  `json:"points"`  // oldest first
	Sources []rateSource `json:"sources"` // of the newest point
}

type ratePoint struct {
	At   int64   `json:"at"` // milliseconds since 1970
	Rate float64 `json:"rate"`
}

// rateSource is the message rate of all non-durable rooms, one durable room, the other durable rooms, or an account.
type rateSource struct {
	Name string  `json:"name"`
	Rate float64 `json:"rate"`
}

// withReport returns v extended by a point with the nodes' newest message rates, if one is due. The earlier points are
// kept in this process, because they must not change when a node dies.
func (v ratesView) withReport(cluster *bus.Cluster, now time.Time) ratesView {
	if n := len(v.Points); n > 0 && now.Sub(time.UnixMilli(v.Points[n-1].At)) < rateInterval {
		return v
	}

	var reports []*bus.NodeRates
	for _, n := range cluster.Nodes {
		if n.Rates != nil && n.Status != bus.NodeUnresponsive {
			reports = append(reports, n.Rates)
		}
	}
	if len(reports) == 0 {
		return v
	}

	next := ratesView{Sources: sumRates(reports)}
	point := ratePoint{At: now.UnixMilli()}
	for _, s := range next.Sources {
		point.Rate += s.Rate
	}

	isOld := func(p ratePoint) bool { return p.At < point.At-rateHistory.Milliseconds() }
	next.Points = append(slices.DeleteFunc(slices.Clone(v.Points), isOld), point)
	return next
}

// sumRates adds up the nodes' message rates by source: all plain (non-durable) rooms, then the busiest durable rooms,
// and then the busiest accounts.
func sumRates(reports []*bus.NodeRates) []rateSource {
	var plain, durable float64
	rooms := map[string]float64{}
	accounts := map[string]float64{}
	for _, r := range reports {
		plain += r.Plain
		durable += r.Durable
		for _, room := range r.Rooms {
			rooms["room "+room.Name] += room.PerSecond
		}
		for _, account := range r.Accounts {
			accounts["account "+account.Name] += account.PerSecond
		}
	}

	var accountsTotal float64
	for _, rate := range accounts {
		accountsTotal += rate
	}

	return slices.Concat([]rateSource{{"all plain rooms", plain}},
		busiest(rooms, durable, "durable rooms"), busiest(accounts, accountsTotal, "accounts"))
}

// busiest returns the sources with the highest rates, followed by an "other" entry for whatever remains of total. kind
// is the plural noun for that entry, such as "accounts".
func busiest(rates map[string]float64, total float64, kind string) []rateSource {
	var sources []rateSource
	for name, rate := range rates {
		if rate > 0 {
			sources = append(sources, rateSource{name, rate})
		}
	}
	if len(sources) == 0 {
		return []rateSource{{"all " + kind, total}}
	}

	slices.SortFunc(sources, func(a, b rateSource) int { return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Name, b.Name)) })
	sources = sources[:min(len(sources), maxListedSources/2)] // rooms and accounts each get half of the list

	for _, s := range sources {
		total -= s.Rate
	}
	if total > 1e-6 { // more than a rounding error
		sources = append(sources, rateSource{"other " + kind, total})
	}
	return sources
}

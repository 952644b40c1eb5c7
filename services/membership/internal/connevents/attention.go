package connevents

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

const (
	// AttentionWindow is how long a refusal or a dropped slow consumer needs attention. It is three times the longest pause of a
	// pod that Kubernetes keeps restarting.
	AttentionWindow = 15 * time.Minute
	// recoveredWindow takes its place once the user has connected again.
	recoveredWindow = time.Minute
	// minRunCount is the number of refusals from which logins keep being refused.
	minRunCount = 3
	// maxRefusedSeries bounds the series of the metric of refused machines, for each node.
	maxRefusedSeries = 50
)

// Trouble is an event that somebody should look at now.
type Trouble struct {
	bus.ConnectionEvent
	RunStart time.Time // since when it has happened without a long pause
	RunCount int       // how often since then
}

// IsRepeated reports whether the trouble has happened again and again.
func (t Trouble) IsRepeated() bool { return t.RunCount >= minRunCount }

// Troubles returns the programs that are being kept out, and the slow consumers that were dropped lately, the newest first.
func (t *Tracker) Troubles(state access.State) (troubles []Trouble) {
	now := t.cfg.Now()
	events, _ := t.ledger.find(now, func(e event) bool {
		if e.Kind == bus.Disconnect { // the client reconnects at once, but the messages are lost
			return e.Reason == reasonSlowConsumer && now.Sub(e.Last) < AttentionWindow
		}
		return e.isCurrent(now) && isOwnFault(e)
	})
	for _, e := range events {
		trouble := Trouble{describe(state, e), e.RunStart, e.RunCount}
		isProgram := trouble.Machine || e.Token != ""
		keepsSendingToken := e.User == "" && trouble.IsRepeated()
		if e.Kind == bus.Disconnect || isProgram || keepsSendingToken {
			troubles = append(troubles, trouble)
		}
	}
	return troubles
}

// isOwnFault reports whether a refusal lasts until somebody changes the program or its access. Those in an outage pass by
// themselves, and the alerts of the cluster tell of it. A suspension is meant to keep clients waiting.
func isOwnFault(e event) bool {
	switch e.Reason {
	case "no_lease", "no_barrier", "lease_lost", "unswept", "overloaded", "server_stalled", "no_users", "restoring", "pace", "suspended":
		return false
	case "token", "malformed_token", "workload_unknown_key": // nothing else tells of pasted keys that are stale
		return true
	}
	return e.User != "" && !e.Unverified // anybody can name a public key
}

// refusedCollector exports the machines whose logins keep being refused.
type refusedCollector struct {
	tracker         *Tracker
	seconds, number *prometheus.Desc
}

// Collector returns the metrics of refused machines. Every node exports the same.
func (t *Tracker) Collector() prometheus.Collector {
	return refusedCollector{
		tracker: t,
		seconds: prometheus.NewDesc("unibus_machine_refused_seconds",
			"For how long the logins of a machine have been refused again and again; only the 50 longest.",
			[]string{"user", "app_account", "reason"}, nil),
		number: prometheus.NewDesc("unibus_machines_refused", "Machines whose logins are being refused again and again.", nil, nil),
	}
}

func (c refusedCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.seconds
	ch <- c.number
}

func (c refusedCollector) Collect(ch chan<- prometheus.Metric) {
	troubles := slices.DeleteFunc(c.tracker.Troubles(c.tracker.state()), func(t Trouble) bool {
		return t.Kind != bus.Refusal || t.Handle == "" || !t.IsRepeated()
	})
	slices.SortStableFunc(troubles, func(a, b Trouble) int { return cmp.Or(a.RunStart.Compare(b.RunStart), cmp.Compare(a.Handle, b.Handle)) })
	machines := map[bus.Handle]bool{}
	exported := map[[3]string]bool{} // two tokens can have the same labels
	for _, t := range troubles {
		machines[t.Handle] = true
		labels := [3]string{string(t.Handle), string(t.Account), t.Reason}
		if exported[labels] || len(exported) == maxRefusedSeries {
			continue
		}
		exported[labels] = true
		if m, err := prometheus.NewConstMetric(c.seconds, prometheus.GaugeValue, max(0, t.Last.Sub(t.RunStart).Seconds()), labels[:]...); err == nil {
			ch <- m
		}
	}
	ch <- prometheus.MustNewConstMetric(c.number, prometheus.GaugeValue, float64(len(machines)))
}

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
	// lockoutWindow takes its place for a machine that has not come back. Most libraries give up after a few refusals, and leave
	// their program running without a connection.
	lockoutWindow = 24 * time.Hour
	// minRunCount is the number of refusals from which logins keep being refused.
	minRunCount = 3
	// maxRefusedSeries bounds the series of the metric of refused machines, for each node.
	maxRefusedSeries = 50
)

// Trouble is an event that somebody should look at now.
type Trouble struct {
	bus.ConnectionEvent
	RunStart    time.Time // since when it has happened without a long pause
	RunCount    int       // how often since then
	IsLockedOut bool      // it is a machine that should run, and has not connected since
	IsLink      bool      // of a leaf node
}

// IsRepeated reports whether the trouble has happened again and again.
func (t Trouble) IsRepeated() bool { return t.RunCount >= minRunCount }

// Troubles returns the programs that are being kept out, the slow consumers that were dropped lately, and the links that keep
// failing, the newest first.
func (t *Tracker) Troubles(state access.State) (troubles []Trouble) {
	now := t.cfg.Now()
	events, _ := t.ledger.find(now, func(e event) bool {
		if e.Kind == bus.Disconnect {
			hasLostMessages := e.Reason == reasonSlowConsumer && now.Sub(e.Last) < AttentionWindow // although it reconnects at once
			return hasLostMessages || (isFailingLink(e) && e.isCurrent(now))
		}
		return isOwnFault(e) && (e.isCurrent(now) || isLockedOut(state, e, now))
	})
	for _, e := range events {
		trouble := Trouble{describe(state, e), e.RunStart, e.RunCount, isLockedOut(state, e, now), isOfLink(state, e)}
		isProgram := trouble.Machine || e.Token != ""
		keepsSendingToken := e.User == "" && trouble.IsRepeated()
		if e.Kind == bus.Disconnect || isProgram || keepsSendingToken {
			troubles = append(troubles, trouble)
		}
	}
	return troubles
}

// isLockedOut reports whether e is the refusal of a machine that has not come back, although no admin has put it out of service.
func isLockedOut(state access.State, e event, now time.Time) bool {
	if e.Kind != bus.Refusal || e.Unverified || e.LastLogin.After(e.Last) || now.Sub(e.Last) >= lockoutWindow {
		return false
	}
	key, err := bus.ParseUserKey(e.User)
	if err != nil {
		return false
	}
	u, _, isUser := state.User(key)
	if !isUser || !u.Kind().IsMachine() || u.Status != bus.Active {
		return false
	}
	return !isGrantRevoked(u, e) && !hasReplacedToken(u, e, now)
}

// isGrantRevoked reports whether an admin has taken u out of the account. A grant that has expired was nobody's decision.
func isGrantRevoked(u bus.User, e event) bool {
	return slices.ContainsFunc(u.AccountGrants(), func(g bus.AccountGrant) bool {
		return g.Account == e.Account && g.EndedAt != nil && g.RevokedBy != ""
	})
}

// hasReplacedToken reports whether an admin has revoked the refused token after u got a newer one and logged in. That is how a
// token is replaced without a gap, and the refusal comes from the old process.
func hasReplacedToken(u bus.User, e event, now time.Time) bool {
	refused, isKnown := u.LoginToken(e.Token)
	if !isKnown || refused.Ended != bus.TokenRevoked {
		return false
	}
	return slices.ContainsFunc(u.LoginTokens(), func(t bus.LoginToken) bool {
		isSuccessor := t.Account == refused.Account && t.Leaf == refused.Leaf && !t.CreatedAt.Before(refused.CreatedAt) && u.TokenEnd(t, now) == ""
		return isSuccessor && e.LastLogin.After(t.CreatedAt)
	})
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
	tracker                    *Tracker
	seconds, number, lockedOut *prometheus.Desc
}

// Collector returns the metrics of refused machines. Every node exports the same.
func (t *Tracker) Collector() prometheus.Collector {
	return refusedCollector{
		tracker: t,
		seconds: prometheus.NewDesc("unibus_machine_refused_seconds",
			"Time between the first and the latest rejection of a machine user whose logins keep failing. Only the 50 longest are exported.",
			[]string{"user", "app_account", "reason"}, nil),
		number: prometheus.NewDesc("unibus_machines_refused",
			"Number of machine users whose logins keep being rejected. All nodes report the same values for rejected machine users.", nil, nil),
		lockedOut: prometheus.NewDesc("unibus_machine_locked_out_seconds",
			"Time since a machine user's last rejected login, if it has not connected since. The 50 most recent are exported, for one day.",
			[]string{"user", "app_account", "reason"}, nil),
	}
}

func (c refusedCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.seconds
	ch <- c.number
	ch <- c.lockedOut
}

func (c refusedCollector) Collect(ch chan<- prometheus.Metric) {
	troubles := c.tracker.Troubles(c.tracker.state())
	c.collectLockedOut(ch, troubles)
	c.collectRepeated(ch, troubles)
}

func (c refusedCollector) collectLockedOut(ch chan<- prometheus.Metric, newestFirst []Trouble) {
	exported := map[[2]string]bool{}
	for _, t := range newestFirst {
		machine := [2]string{string(t.Handle), string(t.Account)}
		if !t.IsLockedOut || exported[machine] || len(exported) == maxRefusedSeries {
			continue
		}
		exported[machine] = true
		seconds := max(0, c.tracker.cfg.Now().Sub(t.Last).Seconds())
		if m, err := prometheus.NewConstMetric(c.lockedOut, prometheus.GaugeValue, seconds, machine[0], machine[1], t.Reason); err == nil {
			ch <- m
		}
	}
}

func (c refusedCollector) collectRepeated(ch chan<- prometheus.Metric, troubles []Trouble) {
	troubles = slices.DeleteFunc(troubles, func(t Trouble) bool {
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

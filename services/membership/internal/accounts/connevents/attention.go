package connevents

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

const (
	// AttentionWindow is how long a rejected login or a dropped slow consumer is reported. It is three times the
	// longest pause of a pod that Kubernetes keeps restarting.
	AttentionWindow = 15 * time.Minute
	// recoveredWindow replaces AttentionWindow once the user has connected again.
	recoveredWindow = time.Minute
	// lockoutWindow replaces AttentionWindow for a machine user that hasn't reconnected. Most client libraries give up
	// after a few rejections, and leave the application running without a connection.
	lockoutWindow = 24 * time.Hour
	// minRunCount is the number of occurrences without a long pause from which an event counts as repeated.
	minRunCount = 3
	// maxRefusedSeries limits the number of series in each metric about rejected machine users, per node.
	maxRefusedSeries = 50
)

// Trouble is an event that somebody should look at now.
type Trouble struct {
	bus.ConnectionEvent
	RunStart    time.Time // start of the current run of occurrences without a long pause
	RunCount    int       // occurrences in that run
	IsLockedOut bool      // a machine user that should be running hasn't connected since
	IsLink      bool      // the event concerns a leaf node connection
}

// IsRepeated reports whether the trouble has happened again and again.
func (t Trouble) IsRepeated() bool { return t.RunCount >= minRunCount }

// Troubles returns the connection events that scope sees and that need attention, newest first. There are three kinds:
//   - slow consumers that the server dropped recently
//   - leaf node connections that keep failing
//   - applications whose logins are being rejected
func (t *Tracker) Troubles(state access.State, scope Scope) (troubles []Trouble) {
	now := t.cfg.Now()

	// Find the disconnects of the first two kinds, and all rejected logins that are still relevant and won't stop by
	// themselves.
	candidates, _ := t.findVisible(state, scope, func(e event) bool {
		if e.Kind == bus.Violation || e.isOfOutsider { // an outsider's failure is no problem of the account
			return false
		}
		if e.Kind == bus.Disconnect {
			hasLostMessages := e.Reason == reasonSlowConsumer && now.Sub(e.Last) < AttentionWindow // even if it reconnected immediately
			return hasLostMessages || (isFailingLink(e) && e.isCurrent(now))
		}
		return needsUserAction(e) && (e.isCurrent(now) || isLockedOut(state, e, now))
	})

	// Narrow the rejected logins down to those of applications. Every disconnect that was found counts.
	for _, e := range candidates {
		trouble := Trouble{describe(state, e), e.RunStart, e.RunCount /* the current series of repeats */, isLockedOut(state, e, now), isLeafEvent(state, e)}
		isApplication := trouble.Machine || e.Token != "" // a machine user, or a known login token

		// A candidate without a user has sent a token that we don't recognize. If it keeps trying, it is probably an
		// application too.
		isRepeatedBadToken := e.User == "" && trouble.IsRepeated()
		if e.Kind == bus.Disconnect || isApplication || isRepeatedBadToken {
			troubles = append(troubles, trouble)
		}
	}
	return troubles
}

// isLockedOut reports whether e is a rejected login of a machine user that should be running, but hasn't connected
// since. It is false if an admin has withdrawn the user's access, or if the rejection is older than lockoutWindow.
func isLockedOut(state access.State, e event, now time.Time) bool {
	// Unverified means that the client only claimed to be this user. e.Last is the time of the latest rejection.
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

	return !isGrantRevoked(u, e) && !isTokenRetired(u, e, now)
}

// isGrantRevoked reports whether an admin has revoked u's access to e's account. A grant that merely expired doesn't
// count, because nobody decided that.
func isGrantRevoked(u record.User, e event) bool {
	return slices.ContainsFunc(u.AccountGrants(), func(g record.AccountGrant) bool {
		return g.Account == e.Account && g.EndedAt != nil && g.RevokedBy != ""
	})
}

// isTokenRetired reports whether the login rejected in e used a token that somebody has revoked, and the rejection is what
// they wanted. It isn't if u has been given a successor but hasn't logged in since: the application should then be running,
// and has missed the switch.
func isTokenRetired(u record.User, e event, now time.Time) bool {
	rejected, isKnown := u.LoginToken(e.Token)
	if !isKnown || rejected.Ended != bus.TokenRevoked {
		return false
	}

	// A successor is a token for the same purpose that is no older and still valid.
	successors := lists.Filter(u.LoginTokens(), func(t record.LoginToken) bool {
		return t.Account == rejected.Account && t.Leaf == rejected.Leaf && !t.CreatedAt.Before(rejected.CreatedAt) && u.TokenEnd(t, now) == ""
	})
	return len(successors) == 0 || slices.ContainsFunc(successors, func(t record.LoginToken) bool { return e.LastLogin.After(t.CreatedAt) })
}

// needsUserAction reports whether a rejected login will keep failing until somebody changes the application or its
// access.
func needsUserAction(e event) bool {
	switch e.Reason {
	case "no_lease", "no_barrier", "lease_lost", "unswept", "overloaded", "server_stalled", "no_users", "restoring", "pace", "suspended":
		// Rejections during an outage stop by themselves, and the cluster's alerts cover them. A suspension is meant to
		// keep clients waiting.
		return false
	// Bad tokens count even without a known user. So does an unknown signing key, because nothing else reveals that an
	// issuer's manually entered keys are stale.
	case "token", "malformed_token", "workload_unknown_key":
		return true
	}

	// Any other rejection counts only if the client has proven who it is, because anybody can claim a public key.
	return e.User != "" && !e.Unverified
}

// refusedCollector exports metrics about machine users whose logins keep being rejected.
type refusedCollector struct {
	tracker                                   *Tracker
	rejectedSeconds, rejectedCount, lockedOut *prometheus.Desc
}

// Collector returns the metrics about rejected machine users. Every node exports the same values.
func (t *Tracker) Collector() prometheus.Collector {
	return refusedCollector{
		tracker: t,
		rejectedSeconds: prometheus.NewDesc("unibus_machine_refused_seconds",
			"Time between the first and the latest rejection of a machine user whose logins keep failing. Only the 50 longest are exported.",
			[]string{"user", "app_account", "reason"}, nil),
		rejectedCount: prometheus.NewDesc("unibus_machines_refused",
			"Number of machine users whose logins keep being rejected. All nodes report the same values for rejected machine users.", nil, nil),
		lockedOut: prometheus.NewDesc("unibus_machine_locked_out_seconds",
			"Time since a machine user's last rejected login, if it has not connected since. The 50 most recent are exported, for one day.",
			[]string{"user", "app_account", "reason"}, nil),
	}
}

func (c refusedCollector) Describe(ch chan<- *prometheus.Desc) {
	ch <- c.rejectedSeconds
	ch <- c.rejectedCount
	ch <- c.lockedOut
}

func (c refusedCollector) Collect(ch chan<- prometheus.Metric) {
	troubles := c.tracker.Troubles(c.tracker.state(), Scope{IsAll: true})
	c.collectLockedOut(ch, troubles)
	c.collectRepeated(ch, troubles)
}

// collectLockedOut exports the time since the last rejected login of each machine user that hasn't connected since. It
// exports one series per user and account, up to maxRefusedSeries.
func (c refusedCollector) collectLockedOut(ch chan<- prometheus.Metric, newestFirst []Trouble) {
	exported := map[[2]string]bool{}
	for _, t := range newestFirst {
		userAndAccount := [2]string{string(t.Handle), string(t.Account)}
		if !t.IsLockedOut || exported[userAndAccount] || len(exported) == maxRefusedSeries {
			continue
		}

		exported[userAndAccount] = true

		// A series with invalid labels is skipped.
		seconds := max(0, c.tracker.cfg.Now().Sub(t.Last).Seconds())
		if m, err := prometheus.NewConstMetric(c.lockedOut, prometheus.GaugeValue, seconds,
			userAndAccount[0], userAndAccount[1], t.Reason); err == nil {
			ch <- m
		}
	}
}

// collectRepeated exports how long each user's logins have kept being rejected, for the maxRefusedSeries longest cases.
// It also exports the total number of such users. It filters and sorts troubles in place.
func (c refusedCollector) collectRepeated(ch chan<- prometheus.Metric, troubles []Trouble) {
	troubles = slices.DeleteFunc(troubles, func(t Trouble) bool {
		return t.Kind != bus.Refusal || t.Handle == "" || !t.IsRepeated()
	})

	// Put the longest cases first. RunStart is when the current series of rejections began.
	slices.SortStableFunc(troubles, func(a, b Trouble) int {
		return cmp.Or(a.RunStart.Compare(b.RunStart),
			cmp.Compare(a.Handle, b.Handle))
	})

	rejectedUsers := map[bus.Handle]bool{}
	exported := map[[3]string]bool{} // two tokens can have the same labels
	for _, t := range troubles {
		rejectedUsers[t.Handle] = true
		labels := [3]string{string(t.Handle), string(t.Account), t.Reason}
		if exported[labels] || len(exported) == maxRefusedSeries {
			continue
		}

		exported[labels] = true
		if m, err := prometheus.NewConstMetric(c.rejectedSeconds, prometheus.GaugeValue,
			max(0, t.Last.Sub(t.RunStart).Seconds()), labels[:]...); err == nil {
			ch <- m
		}
	}

	ch <- prometheus.MustNewConstMetric(c.rejectedCount, prometheus.GaugeValue, float64(len(rejectedUsers)))
}

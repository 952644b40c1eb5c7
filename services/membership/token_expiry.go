package main

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
)

const (
	// expiryNotice is how long before its expiry a login token, a grant or a machine counts as expiring.
	expiryNotice = 7 * 24 * time.Hour
	// minWatchedLifetime is the shortest lifetime for which an expiry raises an alert. It leaves out
	// what was made for a short task.
	minWatchedLifetime = 2 * expiryNotice
)

// expiringTokensGauge warns operators before a program loses its login.
func expiringTokensGauge(view *lease.View) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "unibus_login_tokens_expiring",
		Help: "Login tokens of machines that expire within a week, and were made for two weeks or more.",
	}, func() float64 {
		return float64(countExpiringTokens(view.State().UsersWithLogins(), time.Now()))
	})
}

// countExpiringTokens returns the number of machines' login tokens that expire soon. A token counts until it is revoked,
// even if it has a successor, because the program may not have the new token yet.
func countExpiringTokens(users []bus.User, now time.Time) (n int) {
	for _, u := range users {
		if !u.Kind().IsMachine() {
			continue
		}
		for _, t := range u.LoginTokens() {
			if t.ExpiresAt == nil || u.TokenEnd(t, now) != "" {
				continue
			}
			isLongLived := t.ExpiresAt.Sub(t.CreatedAt) >= minWatchedLifetime
			if isLongLived && t.ExpiresAt.Sub(now) <= expiryNotice {
				n++
			}
		}
	}
	return n
}

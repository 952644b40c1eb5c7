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
	// minWatchedLifetime leaves out those that were made for a short task.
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

// countExpiringTokens counts a token until it is revoked, also if it has a successor: the program may not have that yet.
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

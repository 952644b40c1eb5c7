package main

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/lease"
)

// expiringMachinesGauge warns operators before a program loses its user or a grant. lastSeen returns when a user was last
// connected.
func expiringMachinesGauge(view *lease.View, lastSeen func(bus.UserKey) time.Time) prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "unibus_machines_expiring",
		Help: "Machines that expire within a week, or lose a grant, after having had it for two weeks or more.",
	}, func() float64 {
		state := view.State()
		firstCreatedAt := func(k bus.UserKey) time.Time { // a new key does not make a machine short-lived
			first, _, _ := state.User(state.Person(k).First)
			return first.CreatedAt
		}
		watch := machineWatch{now: state.Now, createdAt: firstCreatedAt, lastSeen: lastSeen}
		n := 0
		for _, u := range state.Users() {
			if watch.isExpiring(u.User) {
				n++
			}
		}
		return float64(n)
	})
}

// machineWatch decides which machines raise the alert.
type machineWatch struct {
	now                 time.Time
	createdAt, lastSeen func(bus.UserKey) time.Time
}

func (w machineWatch) isExpiring(u bus.User) bool {
	if !u.Kind().IsMachine() || !u.ActiveAt(w.now) || !w.losesLastingAccess(u) {
		return false
	}
	// The hosts of a fleet disappear all the time, and their users are meant to expire afterwards.
	isGone := u.Kind().IsHost() && w.now.Sub(w.lastSeen(u.Key)) > expiryNotice
	return !isGone
}

func (w machineWatch) losesLastingAccess(u bus.User) bool {
	userEnd := u.FixedExpiry()
	if w.isNear(userEnd) && userEnd.Sub(w.createdAt(u.Key)) >= minWatchedLifetime {
		return true
	}
	for _, g := range u.ValidGrants(w.now) {
		end := u.GrantEnd(g.Account, w.now)
		if w.isNear(end) && end.Sub(heldSince(u, g, w.now)) >= minWatchedLifetime {
			return true
		}
	}
	return false
}

func (w machineWatch) isNear(end *time.Time) bool {
	return end != nil && end.Sub(w.now) <= expiryNotice
}

// heldSince returns the earliest time since which u is known to have had the account of g. Each change of a grant renews its
// date, but a token that still works proves that the access is older.
func heldSince(u bus.User, g bus.AccountGrant, now time.Time) time.Time {
	since := g.GrantedAt
	for _, t := range u.LoginTokens() {
		if t.Account == g.Account && t.CreatedAt.Before(since) && u.TokenEnd(t, now) == "" {
			since = t.CreatedAt
		}
	}
	return since
}

// Package change updates the cluster's access records: users, rooms, memberships, invites, usernames, webhooks and
// request nonces.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// A change takes three steps. It is validated against state that is known to be up to date, written with a single
// compare-and-set, and then confirmed with the running services. Confirmation ensures that, once the call returns, no
// service is still making decisions from the old state.
//
// The validation rules are pure functions of an access.State. All I/O goes through an [Attempt].
package change

// Package change updates the cluster's access records: users, rooms, memberships, invites, usernames, webhooks and
// request nonces.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// A change takes three steps. First, the package validates the change against records that are known to be up to date.
// Next, it writes the change with a single compare-and-set. Finally, it waits for the running services to confirm the
// change, so that once the call returns, no service is still making decisions from the old records.
//
// The validation rules are pure functions of an access.State. All I/O goes through an [Attempt].
package change

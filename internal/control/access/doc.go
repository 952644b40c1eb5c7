// Package access decides what a user is allowed to do, based on in-memory user, room and membership records. It takes
// no locks and does no I/O.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// A [Table] stores the latest record for each key. To make a decision, use a [State], which is a consistent snapshot of
// a Table. A stale State could let in a revoked user, so only act on a State that package lease has confirmed is up to
// date.
//
// If a record can't be decoded, the access that depends on that record is denied. Other records are unaffected.
package access

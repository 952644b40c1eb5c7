// Package access makes authorization decisions from the in-memory records of users, rooms and members. It has no locks
// and does no I/O.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// A [Table] holds the newest record of every key. A [State] is a consistent snapshot of a Table. Package lease proves
// that a State is current; results from a stale State must not be used.
//
// An unreadable record denies access for its own key and no other.
package access

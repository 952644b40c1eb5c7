// Package change writes users, rooms, memberships, invites, handles, hooks and nonces. Each change is checked against
// state that is known to be current, written by one compare-and-set, and then confirmed: when the call returns, no
// service makes decisions on the previous state.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// Rules that reject a change are pure functions of an access.State. All I/O goes through an [Attempt].
package change

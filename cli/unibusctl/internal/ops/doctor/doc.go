// Package doctor verifies the security and durability guarantees of a live cluster.
//
// It does not rely on the nodes' own reports where it can test: it connects with
// and without a key, publishes messages that must pass and messages that must be
// refused, and writes to every stream. For these tests it has three users of its
// own, one of them revoked, and a room. Their access expires a minute after a
// run.
//
// A [Check] that gets no response has the status Unknown or Critical, never OK.
package doctor

// Package roomkeys stores the key data that members of an end-to-end encrypted room exchange. This consists of rosters
// (signed member lists) and envelopes (the room key, encrypted for one member). The servers can't decrypt the
// envelopes.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// The package makes no access decisions. Its validation only rejects records that the members' clients would reject
// anyway.
package roomkeys

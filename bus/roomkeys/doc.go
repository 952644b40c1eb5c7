// Package roomkeys stores the public data of encrypted rooms: rosters, and envelopes that
// no server can open. It decides nothing about access. Its checks refuse records that the
// members' clients would refuse anyway.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
package roomkeys

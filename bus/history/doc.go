// Package history manages the stream of a durable room: it defines, creates and checks
// the stream, and copies its messages into a backup and back.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// [Read] returns every message with its subject, headers, sequence number and time. A
// [Restore] creates a stream with the same messages, and compares their digests at the
// end. Functions return bus.NotFound only if the stream certainly does not exist, and
// bus.Unavailable if they cannot find out.
package history

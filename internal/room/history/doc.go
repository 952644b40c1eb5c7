// Package history manages the JetStream stream in which a durable room stores its messages. It defines, creates,
// checks, backs up and restores that stream.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// To take a backup, use [Read], which returns every message with its subject, headers, sequence number and timestamp.
// [Restore] recreates the stream from those messages, then compares digests to verify the result.
//
// Functions return bus.NotFound only if the stream definitely doesn't exist. If they can't tell, they return
// bus.Unavailable.
package history

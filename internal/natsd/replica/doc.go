// Package replica compares the three replicas of a JetStream stream, and reads messages that some of them have lost.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// nats-server silently skips corrupt records on disk, and a consumer or direct read only ever sees one replica. A
// single flipped bit can therefore hide a message, and the only way to notice is to check the other replicas.
//
// [Read] reads all replicas in parallel. It returns every message that at least one of them has, and reports what each
// is missing. Use [Check] if you only need the comparison. [ReadLastPerSubject] and [ReadRange] read part of a stream
// in the same way, but don't report losses.
//
// [Compare] looks only at the counts that the servers report, without reading messages. It detects a replica that has
// lost messages or a whole stream, but not a flipped bit, which leaves the counts unchanged.
package replica

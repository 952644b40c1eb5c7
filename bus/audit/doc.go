// Package audit writes the audit log of changes, denials and logins, and makes later tampering detectable.
// docs/design/audit.md specifies the format.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// Each running service writes its own chain of blocks with a [Writer]. Membership
// also signs checkpoints over all chains. Changes of access are stored a second time,
// in a stream of their own that keeps them for longer. [Read] and [Tail] return
// entries. [Verify] compares both streams with their chains and checkpoints.
//
// [Writer.Record] returns nil when a quorum has stored the entry. It also returns nil,
// at once, for an entry that is only counted, because it is a repetition or beyond the
// quota of its actor. After an error the caller must not perform an action that has
// to be on record. [Writer.RecordAsync] never blocks and may lose entries. The next block
// gives their number, but a killed process loses its last ones without a count.
package audit

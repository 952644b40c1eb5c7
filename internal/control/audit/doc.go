// Package audit maintains a tamper-evident log of changes, denied requests and logins. For the log format, see
// docs/design/audit.md.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// Each running service uses a [Writer] to append blocks of entries to its own hash chain. The membership service signs
// checkpoints that cover all the chains. Access changes are also copied to a second stream with longer retention. Use
// [Read] to get entries, and [Verify] to check both streams for tampering. [Save] and [Restore] serve backups.
//
// If an action must be audited, call [Writer.Record] first, and don't perform the action if it returns an error. Record
// normally waits until a quorum has stored the entry. However, if the entry is a repeat or its actor is over quota,
// Record only counts it and returns nil immediately. Over quota, it rejects a change that may give access instead.
//
// If you can't afford to block, use [Writer.RecordAsync], which may drop entries. The next block records how many were
// dropped. If the process is killed, its last entries are lost without being counted.
package audit

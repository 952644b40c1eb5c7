// Package files stores the files that users upload to rooms. Files are split into chunks, which are kept in a single
// stream in the NATS account BUS.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// Each room has a directory record that lists its files. The directory is updated by compare-and-set, so an upload
// appears either completely or not at all, and readers never get a mix of two versions of a file. Revoking a user waits
// until none of their in-flight changes can take effect (see lease.View.Hold).
//
// Directory reads are never stale. [Store.List] and [Store.Find] return a state that was current at some point during
// the call, so bus.NotFound means that the file really is absent. Chunks are immutable and can be read from any
// replica.
//
// An interrupted upload leaves unused chunks behind. Any node can call [Store.Reconcile] to remove them.
//
// Without a quorum, every call fails with bus.Unavailable. A change that returns this error may still have been stored.
package files

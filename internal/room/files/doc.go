// Package files stores the files that users upload to rooms (message channels with a member list). Each file is split
// into chunks, and the chunks of all files are kept in one JetStream stream, in the NATS account named BUS.
//
// This package is for server code only. Applications should use [unibus.internal/bus/client].
//
// Each room has a directory, which is a single record that lists the room's files. A file only becomes visible when
// that record is updated, by compare-and-set. An upload therefore appears either completely or not at all, and readers
// never get a mix of two versions of a file.
//
// If a user is revoked while uploading or deleting a file, the revocation waits until that change has finished or can
// no longer succeed. So once the revocation returns, the user can't change any file (see lease.View.Hold).
//
// [Store.List] and [Store.Find] never return an outdated directory: the result was current at some point during the
// call. The error bus.NotFound therefore means that the file really is absent. Chunks never change, so they can be read
// from any replica of the stream.
//
// An interrupted upload leaves unused chunks behind. Any node can call [Store.Reconcile] to remove them.
//
// If the cluster has no quorum, every call fails with bus.Unavailable. An upload or deletion that returns this error
// may still have taken effect.
package files

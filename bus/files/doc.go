// Package files stores the files of rooms. It cuts them into chunks and keeps these
// in one stream of account BUS.
//
// This package is server code, and no part of the SDK: programs use [unibus.internal/bus/client].
//
// One record per room, the directory, lists the room's files. It changes by
// compare-and-set, so an upload appears completely or not at all, and a replaced file
// never mixes with its successor. During a change the View holds its caller (see
// lease.View.Hold). So a revoke of the caller returns only when none of the caller's
// changes can take effect any more.
//
// The package reads a directory behind a barrier. The results of [Store.List] and
// [Store.Find] were true after the call began, and bus.NotFound is proven. Chunks
// never change, so any replica may deliver them. [Store.Reconcile] removes the chunks
// that interrupted uploads leave behind; any node may run it.
//
// Without a quorum every call fails with bus.Unavailable. A change that fails so may
// have been stored.
package files

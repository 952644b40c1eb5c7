// Package storecheck detects corruption in a nats-server's files, and quarantines a corrupt replica before the loss can
// spread.
//
// If a server's files lose messages, nats-server treats those messages as deleted. If that server leads the stream,
// followers that catch up from its snapshot delete them too. To detect a loss before it spreads, this package verifies
// the checksum of every record, Raft snapshot and index. It also keeps a ledger with the Raft log position and a few
// sample messages from each block file. A missing sample counts as corruption unless the Raft snapshot, the Raft log or
// a stream limit explains it.
//
// [Store.Check] runs while the server is stopped, and moves corrupt files aside. It could be wrong, and the other nodes
// could make the same mistake, so without their agreement it only takes steps that can be undone:
//
//   - If only messages are corrupt, Check leaves the Raft log in place. The replica can then vote, but can't become the
//     leader until it has copied the stream from the current leader.
//   - If the Raft log is corrupt, Check moves the log too. The replica is then "held", meaning that the server doesn't
//     run it.
//
// The Raft term and vote are always kept. Check discards a log or puts files back only on [Orders] from the membership
// service, which has reports from all nodes. test/upstream verifies the server's behaviour in each case.
//
// [Store.Watch] runs while the server is up, and never moves a replica. It writes a [Report] for the membership
// service, which then transfers leadership, restarts the server to carry out orders, and rewinds consumers that may
// have skipped a lost message.
//
// Before a repair copies from a replica, [Store.Verify] or an order makes the check read all of that replica's files.
//
// Each finding leaves a [DamageNotice], with the quarantined files, until an operator has compared the replicas and
// calls [Store.Clear]. All state is in one directory inside the store, so it is copied or removed together with the
// store.
//
// Unsynced writes that are torn or lost in a crash don't count as corruption. The server replays them from its log, and
// crash.go repairs the rest. Files in an unknown format (encrypted files, compressed room files, or those from a newer
// server) are reported as unchecked and left alone.
//
// Streams in application accounts are identified as ACCOUNT/STREAM and handled more cautiously (account_*.go). The
// ledger keeps no sample messages for them, only definite corruption counts, and the startup check reads a limited
// amount of their data. Files are never moved if the stream has fewer than three replicas.
//
// The package also resyncs replicas whose files are intact, but which may be missing messages. See [ResyncState].
// And it lists the streams and consumers in the server's metadata for package assignments.
package storecheck

// Package storecheck finds damage in the files of one nats-server, and quarantines a damaged
// replica before the server can spread the loss.
//
// A server that has lost messages treats them as deleted. If it leads the stream, every follower
// that catches up from its snapshot deletes them too. So the files are checked in two ways. Each
// record, Raft snapshot and index has a checksum. And a ledger remembers a few sample messages of
// each block file, and the position of the Raft log. A sample may disappear only if the Raft
// snapshot, the Raft log or a limit of the stream explains it.
//
// [Store.Check] runs while the server is stopped, and moves the files of a damaged replica away. The
// other nodes may have the same verdict, and it may be wrong, so by itself it does only what can be
// undone. If only messages are damaged, the Raft log stays: the replica keeps its vote, and cannot be
// elected until it has copied the stream from the leader. If the log is damaged it is moved too, and
// the replica is held: the server does not run it. The term and the vote always stay. Only [Orders]
// of the membership service, which hears all nodes, discard a log or put files back. test/upstream
// verifies what the server does in each case.
//
// [Store.Watch] runs beside the server. It moves no replica, and writes a [Report] for the
// membership service, which gives up the leadership, restarts the server for an order, and rewinds
// the consumers that may have skipped a lost message.
//
// Each finding leaves a [DamageNotice], with the quarantined files, until an operator has compared
// the replicas and calls [Store.Clear]. All state is in one directory inside the store, so it is
// copied or removed together with the store.
//
// A crash may tear or lose what the server had not synced, which is not damage: the server replays
// it from its log, and crash.go mends what it cannot. Files in an unknown format, such as encrypted
// ones, compressed ones of a room or those of a newer server, are reported as unchecked and left alone.
//
// A stream of an application account is known as ACCOUNT/STREAM, and has stricter rules, which are in the files account_*.go. It
// has no samples, and a finding counts as damage only if it is certain. A check before the start reads a bounded amount. With
// fewer than three replicas no file is moved. What a crash has left is mended at every level, and notices begin at level 10.
//
// The files doubt*.go replace replicas whose files are intact, but which may lack messages: see [Doubts].
package storecheck

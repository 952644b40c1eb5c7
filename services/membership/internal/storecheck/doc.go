// Package storecheck finds damage in the files of one nats-server, and quarantines a damaged
// replica before the server can spread the loss.
//
// A server that has lost messages treats them as deleted. If it leads the stream, every follower
// that catches up from its snapshot deletes them too. So the files are checked in two ways. Each
// record, Raft snapshot and index has a checksum. And a ledger remembers a few sample messages of
// each block file, and the position of the Raft log. A sample may disappear only if the Raft
// snapshot, the Raft log or a limit of the stream explains it.
//
// [Store.Check] runs while the server is stopped, and moves the files of a damaged replica away. If
// only messages are damaged, the Raft log stays: the replica keeps its vote, and cannot be elected
// until it has copied the stream from the leader. If the log is damaged it is moved too, and the
// servers then count that replica's vote only if all of them vote. The term and the vote always
// stay. test/upstream verifies this behavior.
//
// [Store.Watch] runs beside the server. It moves no replica, and writes a [Report] for the
// membership service, which gives up the leadership and restarts the server when the other nodes
// can do without it.
//
// Each finding leaves a [DamageNotice], with the quarantined files, until an operator has compared
// the replicas and calls [Store.Clear]. All state is in one directory inside the store, so it is
// copied or removed together with the store.
//
// A crash may tear only the newest records, which is not damage: the server replays them from its
// log. Files in an unknown format, such as encrypted ones, are reported as unchecked and left
// alone.
package storecheck

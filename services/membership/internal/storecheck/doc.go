// Package storecheck finds damage in the files of one nats-server, and sets a damaged replica aside before the
// server can pass the loss on.
//
// A server that has lost messages takes them for deleted. If it leads the stream, every follower that catches up
// from its snapshot deletes them too. So the files are compared with what the node knew before:
//
//   - Each record, Raft snapshot and index has a checksum.
//   - A ledger remembers a few messages of each block file, the witnesses, and how far the Raft log had come. A
//     witness may disappear only if the Raft snapshot, the Raft log or a limit of the stream explains it.
//
// [Store.Check] runs while the server is stopped, and moves the files of a damaged replica away. If only messages
// are damaged, the Raft log stays: the replica keeps its vote, and cannot be elected until it has copied the stream
// from the leader. If the log is damaged it goes too, and the servers then count that replica's vote only if all of
// them vote. The term and the vote always stay. test/upstream pins all this.
//
// [Store.Watch] runs beside the server. It moves no replica, and writes a [Report] for the membership service, which
// gives up the leadership and restarts the server when the other nodes can do without it.
//
// Each finding leaves a [Notice], with the moved files, until an operator has compared the replicas and calls
// [Store.Clear]. All state is in one directory inside the store, so it follows each copy or removal of the store.
//
// Only the newest records may be torn by a crash, and that is no damage: the server repeats them from its log. Files
// in an unknown format, such as encrypted ones, are reported as unchecked and left alone.
package storecheck

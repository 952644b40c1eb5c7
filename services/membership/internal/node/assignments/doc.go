// Package assignments finds a nats-server that has forgotten consumers or streams, and gets them back.
//
// JetStream's metadata is a Raft log of assignments, each of which says that a stream or consumer exists and where it
// runs. A server that is stopped while it replays that log saves a snapshot without its consumers, and still reports
// itself as healthy. If it later leads the metadata, a returning follower adopts that snapshot and loses them too.
//
// Healthy servers have the same assignments at the same index of the log, however quickly applications change them. So
// the store check reads its server's files into a [Listing], and the nodes compare their listings at equal indexes. A
// node that lacks what any one peer has is wrong, even if the third node agrees with it.
//
// The repair creates no consumer and edits no metadata. The node stops its server, and the leadership then changes,
// which makes the new leader compact its log. The returning server can therefore only catch up from the leader's
// snapshot. That happens in the order of the log, so it can't revive a deleted consumer or undo an update. The node
// asks for the restart only while the leader has everything that it has, and is missing nothing itself.
//
// [Replay] builds listings, tracker compares them, and decide chooses what to do. None of them does I/O. [Watcher]
// connects them to the server and to the other nodes.
package assignments

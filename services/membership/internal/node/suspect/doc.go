// Package suspect finds stream replicas that may be missing messages, and decides how the node should repair them. It
// covers both rooms and application accounts.
//
// A replica can lose messages without any disk failure. nats-server replicates stream and consumer settings in one Raft
// log and messages in another, so a message can reach a replica whose settings are out of date. For example, a replica
// of an interest stream drops a message if it hasn't heard of the new consumer yet, and still reports itself as
// current. Consumers led by that node then skip the message. If the node leads the stream, followers that catch up from
// it lose the message too. test/upstream reproduces these bugs.
//
// A replica is a "suspect" in two cases:
//
//   - Comparing its message count with the other replicas shows that messages are missing.
//   - It belongs to an interest stream, and its server started with an empty store (an "empty start"). Such a server
//     copies messages before it creates the consumers, so it may have dropped some.
//
// The repair, called a resync, is to restart the server without that replica's files. A restarted server loads its
// settings and consumers first, so this time it keeps everything that it copies from the leader.
//
// [Histories] holds the counts from all nodes, and [LossEvidence] compares two replicas. A [Tracker] keeps the list of
// suspects, [Judge] determines what each needs, and [Decide] chooses the node's next action. If information is missing,
// a replica is neither replaced nor considered complete. Package node supplies the inputs, and package storecheck moves
// the files.
package suspect

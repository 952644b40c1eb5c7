// Package doubt decides what a node does about its replicas of rooms and application accounts that may lack messages.
//
// nats-server replicates the settings of streams and consumers in one Raft log, and messages in another, and each replica decides
// alone what it keeps. A replica that applies a message before the settings under which the leader has stored it drops the message,
// and is current all the same. A consumer that its node then leads skips the message. If it leads the stream, the followers that
// catch up from it drop the message too. test/upstream shows each of these faults.
//
// A replica is in doubt for one of two reasons. Its counts show that it is short. Or it is an interest stream on a server that
// has begun with an empty store, and so has made its streams before their consumers. A second copy is whole in both cases, because
// a server that restarts loads its settings and consumers first.
//
// [Histories] holds the counts of all nodes, and [Lacks] compares those of two replicas. A [Tracker] follows the replicas that are
// in doubt, [Judge] says what each needs, and [Decide] what the node does. What is not known never allows a replacement, and never
// counts as whole. Package node supplies the facts, and package storecheck moves the files.
package doubt

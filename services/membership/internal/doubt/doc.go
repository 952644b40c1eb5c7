// Package doubt finds stream replicas that may be missing messages, and decides how the node should repair them. It covers
// both rooms and application accounts.
//
// A replica can lose messages without any disk failure. nats-server replicates stream and consumer settings in one Raft log
// and messages in another, and each replica decides for itself what to keep. If a message is applied before the settings
// that the leader stored it under, the replica drops it but still reports itself as current. Consumers led by that node then
// skip the message. If the node leads the stream, followers that catch up from it lose the message too. test/upstream
// reproduces these bugs.
//
// A replica is "in doubt" if its counts show that messages are missing (it is "short"), or if it is an interest stream on a
// server that started with an empty store and so created streams before their consumers. Copying it again fixes both cases,
// because a restarted server loads its settings and consumers first.
//
// [Histories] holds the counts from all nodes, and [Lacks] compares two replicas. A [Tracker] follows the replicas in doubt,
// [Judge] determines what each needs, and [Decide] chooses the node's next action. If information is missing, a replica is
// neither replaced nor considered complete. Package node supplies the inputs, and package storecheck moves the files.
package doubt

// Package emptystart decides what a node does about its interest streams after it has begun with an empty store.
//
// Such a nats-server makes all streams before any consumer. A replica of an interest stream that copies the Raft log in between
// drops those messages, because nobody seems to want them, and a consumer that the node then leads skips them for good. A second
// copy is whole, because a server that restarts loads the consumers first.
//
// A [Tracker] finds the replicas that are in doubt, [Judge] says what each needs, and [Decide] what the node does. What is not known
// never allows a replacement, and never counts as whole. Package node supplies the facts, and package storecheck moves the files.
package emptystart

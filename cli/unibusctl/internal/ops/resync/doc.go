// Package resync implements the commands that repair the data of one node.
//
// [Refill] erases a node's JetStream store, and [RefillStream] replaces a single replica, so that the node copies the
// data from its peers again ("cluster refill"). A new replica also copies any loss on the stream's leader, so both
// first compare the replicas and verify the peers' checksums, and keep the old files until the new ones have been
// compared. Neither destroys the last copy of an application's messages without the operator's consent.
//
// [RecoverStream] and [AcceptDisk] tell a node to go on where it has stopped to wait for an operator's decision. They
// need neither the API nor NATS, because no node may be serving.
//
// The commands wait for the cluster with package gate's readiness check.
package resync

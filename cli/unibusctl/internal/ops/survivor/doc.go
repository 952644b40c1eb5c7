// Package survivor replaces two lost nodes of a three-node cluster, and fills them from the third, the survivor.
//
// The two empty nodes form a majority. Their routes to themselves make them wait for the survivor (see
// nodeconf.NeedsOwnRoute), but nats-server still lets them outvote it in two ways. [Replace] takes a precaution against
// each:
//
//   - A stream that isn't in a snapshot of the cluster's metadata keeps its preferred leader, which may count the votes
//     of empty replicas. So the survivor is stopped cleanly, which makes it take a snapshot.
//   - If the survivor runs without JetStream, as after a full disk, the new servers settle for a cluster of two. So
//     they start only after the survivor's JetStream and free space have been checked.
//
// In case these fail, Replace also copies the survivor's store, and records its streams. It reports success only if
// the cluster still has them at the end.
//
// The record is stored on the survivor, where it marks the replacement as unfinished. After an interruption, a new run
// finds out from that record and the nodes' stores what is left to do.
package survivor

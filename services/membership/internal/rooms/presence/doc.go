// Package presence tracks which users are connected. For offline users, it tracks when they were last seen and how long they
// have been absent.
//
// Each node keeps its own records in memory and in a local file, rather than in cluster storage. It updates them from NATS
// connect and disconnect events, and from the signed API requests it handles. Every few minutes, it also runs a survey: it
// lists the connections on all servers and merges in the other nodes' records. This lets a node catch up after downtime or
// the loss of its disk.
//
// An outage or restore must not make users look absent. The time between two surveys therefore counts as absence only if
// every node answered both, and no server or service restarted or lost quorum in between.
package presence

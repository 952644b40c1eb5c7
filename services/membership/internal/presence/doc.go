// Package presence tracks which users are connected, when the others were last seen, and for how long they are known to
// have been absent.
//
// Nothing is written to the cluster. Every node keeps a ledger in memory and in a file of its own. It learns from the
// servers' connect and disconnect events, from its own signed API requests, and from a survey every few minutes. A survey
// lists the connections of all servers and merges the ledgers of the other nodes, so a node that was down or has lost its
// disk catches up.
//
// Absence is measured in observed time. The time between two surveys is observed if every node responded to both, and no
// server or service has restarted or lost its quorum in between: only then was every user able to connect, and would have
// been noticed. So an outage, a restore or a silent node makes nobody absent.
package presence

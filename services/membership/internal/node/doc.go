// Package node monitors the local node's health, exchanges health reports with the other nodes, and takes a faulty node
// out of service.
//
// A faulty host does more harm than a dead one: with a failing disk or a wrong clock, its server stays in the cluster
// but answers incorrectly or not at all. Each node therefore checks its nats-server over loopback every two seconds. It
// leaves service only for a fault that already stops it from working: a failed or hung write, a missing stream, or a
// clock that disagrees with both other nodes. Low disk space is only a warning, because it usually affects all nodes
// together.
//
// To preserve quorum, only one node can leave at a time, and only if both others are serving and agree. On the node
// that leaves, /healthz returns 503 and the services stop answering requests. If its nats-server is causing harm, the
// node also runs the operator's configured stop command. A faulty node that isn't allowed to leave stays in service and
// reports why. An unresponsive node never counts as agreeing, or as healthy or faulty.
//
// A node doesn't need the others' agreement if its nats-server is already unusable. This applies when the server has
// been frozen for 20 seconds while both other nodes are serving. It also applies when a full disk disabled JetStream
// and space has since been freed.
//
// Package repair deals with replicas that are corrupt or missing messages. This package tells it what the nodes report,
// and restarts the server when a repair needs that and it is safe (see restartFaults).
package node

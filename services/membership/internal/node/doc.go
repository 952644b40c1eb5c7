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
// If one of a node's stream replicas is corrupt, the node immediately gives up leadership of that stream, and normally
// goes on to replace the replica automatically. The node stays in service, except while its server restarts for the
// repair. It shows a warning, and keeps the old files, until an operator clears them. The repair itself needs an
// operator if the automatic restart didn't help. For an application stream, it also does if the application may have
// caused the damage, if a restart would lose a memory stream, or if there are fewer than three replicas.
//
// Two automatic repairs restart the node's nats-server, so they also need the other nodes' agreement. One moves the
// files of a corrupt replica aside, and the server then copies the stream from a peer. The other, a resync, does the
// same for intact files, because replicas are missing messages or the node started with an empty store (see package
// suspect).
//
// If fewer than two nodes have a good copy of a stream, all three compare their copies and choose one (see
// planRecovery). It is possible that no node is serving at that point, so these restarts need no agreement. They happen
// one at a time, and only while the other nodes are reporting.
package node

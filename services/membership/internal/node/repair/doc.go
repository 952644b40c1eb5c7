// Package repair finds the local replicas that are corrupt or missing messages, and has them replaced. It plans the
// repairs with the other nodes, and writes orders for the store check (package storecheck), which carries them out while
// nats-server is stopped.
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
//
// A Manager never calls package node. The node passes in what it hears from the cluster (inputs.go and RecordStats), and
// fetches the reports to publish (reports.go) and the restarts to perform (PendingRestart). The manager keeps its own copy
// of those inputs, so each decision reads them and changes its state under one lock.
package repair

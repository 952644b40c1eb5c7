// Package node lets each node evaluate its own health, and collects the reports of all nodes.
//
// A faulty machine does more harm than a dead one. With a disk that refuses writes or
// with a wrong clock, its server stays in the cluster and answers wrongly or not at
// all. So the membership service of each node checks its own nats-server every two
// seconds, on loopback, and receives the reports of the other nodes. A node leaves
// service only for a fault that stops its work now: a write that fails or hangs, a
// missing stream, or a clock that two others contradict. Low disk space only causes a
// warning, because it usually affects all nodes at once.
//
// A node leaves only while two others serve and both have agreed. Only one node can
// leave at a time. Its /healthz then answers 503, and its services answer no
// requests. If its server does harm, the node also runs the command that the operator
// has configured for stopping the server. A faulty node that may not leave stays in
// service and reports why.
//
// Two cases need no agreement, because the server is useless already: it has been
// frozen for 20 s while two others serve, or a full disk has disabled JetStream and
// has space again.
//
// A node with a damaged replica stays in service, and warns until an operator has
// repaired it. It gives up the leadership of that stream at once. To set the files
// aside it must restart its server, for which it needs the same agreement.
//
// If fewer than two nodes have a good copy of a stream, all three compare their copies
// and choose one: see planRecovery. No node may be serving then, so these restarts
// need no agreement. They happen one at a time, and only while the others report.
//
// A node whose replicas are short, or that has begun with an empty store, may restart its
// server with the same agreement, to copy those streams again: see package doubt.
//
// Silence proves nothing: a silent node has not agreed, and counts as neither healthy
// nor faulty.
package node

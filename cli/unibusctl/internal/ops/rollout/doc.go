// Package rollout changes the nodes of a running cluster, one at a time. [Run] restarts all services, or only those
// whose files have changed since their start. It does not copy files: see package deploy. [Reload] makes the servers
// reload their configuration, [Renew] and [RotateCA] install new certificates, [Refill] rebuilds the store of a damaged
// node, and [RemoveNode] removes a dead one.
//
// Before each node, Run waits until the others are ready, every stream accepts writes
// and doctor finds no failure. The other functions only check that every node is
// ready. The next node has to wait until this one has applied the change. The first
// failure ends a run. The error names the node, and the command that continues.
package rollout

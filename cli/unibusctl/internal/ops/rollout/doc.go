// Package rollout applies changes to a running cluster, one node at a time.
//
// [Run] restarts either all services or only those whose files have changed since they started. Use package deploy to
// install the files first. [Reload] reloads the servers' configuration, and [Renew] and [RotateCA] install new
// certificates. [Refill] resyncs a damaged node's data from the other nodes, and [RemoveNode] removes a dead node.
//
// Before restarting a node, Run waits until the other nodes are ready, every stream accepts writes, and package doctor
// finds no failure. The functions other than Run only check that every node is ready.
//
// Each node must finish applying the change before the next one starts. A rollout stops at the first failure, with an
// error that identifies the node and gives the command to resume.
package rollout

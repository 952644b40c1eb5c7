// Package rollout applies changes to a running cluster, one node at a time.
//
// [PlanApply] implements "cluster apply", which makes the nodes match the inventory. It plans the least disruptive
// action for each node, and [ApplyRun.Run] then installs the files and reloads or restarts the nodes. It also adds and
// replaces nodes.
//
// [Run] restarts either all services or only those whose files have changed since they started. Use package deploy to
// install the files first. [Reload] reloads the servers' configuration, and [Renew] and [RotateCA] install new
// certificates. [RemoveNode] removes a dead node.
//
// Before and after restarting a node, Run and "cluster apply" wait for the readiness check, which the code calls the
// gate. It passes when the nodes are ready, their replicas have caught up, unibus's own streams accept writes, and
// package doctor finds no failure. [WaitHealthy] runs the same check for "cluster gate". Reload, Renew and RotateCA
// only check that every node is ready. Package resync uses the check too, through [HealthGate].
//
// Before a server loads files over ssh, [deploy.ServerConf] checks them, and finds the operator's edits among them.
// serverLoad then reloads or restarts the server, and confirms that it survives. Reload has no ssh access, so it asks
// the servers over NATS and can only watch the outcome.
//
// Each node must finish applying the change before the next one starts. A rollout stops at the first failure, with an
// error that identifies the node and gives the command to resume.
package rollout

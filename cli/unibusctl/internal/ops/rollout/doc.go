// Package rollout applies changes to a running cluster, one node at a time.
//
// One engine, [Rollout], carries out every change. [New] gathers facts, and makePlan chooses the least disruptive step
// for each node. [Rollout.Run] then installs the files, and reloads or restarts the nodes in runRound. Before a step
// that could stop a server, it waits until package gate finds that the cluster can spare the node. Afterwards,
// serverLoad confirms that the server survives, and an edited nats.conf is rolled back if it doesn't. A rollout stops at
// the first failure, with an error that identifies the node and gives the command to resume.
//
// The engine reaches the nodes only through a [Driver]:
//
//   - [PlanApply] ("cluster apply") installs the operator's files over ssh. It also adds and replaces nodes.
//   - A single-machine cluster has a driver for its processes.
//   - [Run] ("cluster rollout"), [Renew], [RotateCA] and [Reload] give the planner a preset, whose steps load the
//     configuration that is already on the nodes. Reload has no ssh access, so it asks the servers over NATS. It can
//     neither check their files beforehand nor roll them back.
//
// [RemoveNode] removes a dead node.
package rollout

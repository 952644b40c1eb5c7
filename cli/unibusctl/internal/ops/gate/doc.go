// Package gate decides whether a cluster can spare a node.
//
// The readiness check, which the code calls the gate, passes when the nodes are ready, their replicas have caught up,
// unibus's own streams accept writes, and package doctor finds no failure. Rollouts and repairs wait for it before and
// after they restart a node, and [WaitHealthy] runs it for "cluster gate".
//
// The package also finds the data that stopping or erasing a node would lose, and verifies the nodes from which another
// one is about to copy. It changes no node.
package gate

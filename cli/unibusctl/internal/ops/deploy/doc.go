// Package deploy installs programs, units and configuration on the nodes, over
// the operator's own ssh, and can restore the replaced files (docs/design/decisions/nodes.md).
//
// It changes no node before every node has answered and has space for its files.
// It refuses a configuration in which package lint finds an error. Each stage
// keeps a backup of the replaced files on the node. If a stage is interrupted,
// the same command finishes it. Package deploy restarts no unit; package rollout
// does that.
package deploy

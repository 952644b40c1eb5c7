// Package deploy installs binaries, systemd units and configuration on the nodes, using the operator's own ssh client.
// It never restarts services: package rollout does that. For the design, see docs/design/decisions/nodes.md.
//
// Before changing any node, it checks that every node responds and has enough disk space, and that package lint finds
// no error in the configuration.
//
// Each installation, called a stage, keeps a backup of the replaced files on the node so that it can be rolled back. To
// finish an interrupted stage, run the same command again.
package deploy

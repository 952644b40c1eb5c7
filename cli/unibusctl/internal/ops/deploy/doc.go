// Package deploy installs binaries, systemd units and configuration on the nodes, using the operator's own ssh client.
// It never restarts services: package rollout does that. For the design, see docs/design/decisions/nodes.md.
//
// Before changing any node, it checks that every node responds and has enough disk space, and that package lint finds
// no error in the configuration.
//
// Installing files is called staging. Each node keeps a backup of the files that staging replaced, so that the operator
// can roll back. If staging is interrupted, run the same command again to finish it.
package deploy

// Package apply changes a local cluster that is running. It has no plan of its own: package rollout chooses the reloads
// and restarts, waits for the readiness check and rolls back a bad nats.conf, as it does for three hosts. This package
// gives it a [rollout.Driver] for local processes.
//
// [Files] makes the nodes match all of the operator's files, for "local up". An [Editor] applies one edit of the
// inventory, for commands such as "account add", and leaves pending edits of nats.conf and local.conf alone.
package apply

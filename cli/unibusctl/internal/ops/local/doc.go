// Package local runs a three-node cluster on a single Linux host, as processes of the current user. The nodes use the
// same configuration as those installed by package deploy.
//
// This package does what systemd does on a deployed node. A [Directory] holds the cluster's files, a [Cluster] starts,
// stops and checks its processes, a [Store] guards and repairs one node's data, and a [Supervisor] restarts what exits.
// The commands are built on top: package startup has "local up", package apply changes a running cluster through package
// rollout, and package grow moves the nodes to separate hosts.
//
// The whole cluster lives in one directory, which is also the first admin's unibusctl profile:
//
//	nodes.env                the inventory; a node that has moved to another host has ssh= in its row
//	secrets/, pki/           keys and certificates, as created by config init and pki init
//	n1/etc/, state/, log/    a node's configuration, data and logs
//	local.json               options that the inventory can't express
//	processes.json           the processes that were started
//	cluster.json, env        addresses and paths, for applications and shells
//
// Commands lock the directory while they make changes, and can be run again after an interruption. They only signal
// processes that they started, even if a pid has been reused.
package local

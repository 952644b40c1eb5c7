// Package local runs a cluster of three nodes on one Linux machine, as processes of the calling user, and moves these nodes to
// machines of their own. The nodes have the same configuration as those that package deploy installs.
//
// Everything is in one directory, which is also the profile of the first admin:
//
//	nodes.env                the inventory; a node that has moved to another machine has ssh= in its row
//	secrets/, pki/           as from config init and pki init
//	n1/etc/, state/, log/    configuration, data and logs of a node
//	local.json               options that the inventory cannot express
//	processes.json           the started processes
//	cluster.json, env        addresses and paths, for programs and for a shell
//
// Commands that change something hold the lock of the directory, and can be repeated after an interruption. They signal only
// processes that they have started, and never a later process with the same pid.
package local

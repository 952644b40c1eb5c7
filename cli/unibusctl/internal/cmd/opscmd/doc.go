// Package opscmd has the commands of operators: they install, change, repair, back up and restore a cluster.
package opscmd

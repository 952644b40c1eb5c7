// Package grow moves the nodes of a local cluster to three hosts, one at a time, and hands its keys over to the
// directory from which the operator then manages it.
package grow

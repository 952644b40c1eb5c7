// Package install sets up fresh hosts as the running nodes of a cluster. It doesn't create users, so the same steps can
// set up a new cluster or prepare to restore a lost one.
//
// Each step skips work that is already done. To resume after an interruption, run all the steps again. They never
// replace a key, modify a host that belongs to another cluster, or change a node's files once any node has started.
package install

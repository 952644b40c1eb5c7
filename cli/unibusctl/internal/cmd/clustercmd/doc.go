// Package clustercmd defines the commands that change and repair a running cluster: cluster, deploy, bootstrap,
// monitoring, account add and share.
package clustercmd

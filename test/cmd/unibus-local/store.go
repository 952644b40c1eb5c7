package main

import (
	"context"
	"fmt"
	"syscall"

	"unibus.internal/test/cluster"
)

// checkStore checks the store of a stopped server, which quarantines damaged replicas. As in the server's
// unit, a failure stops nothing.
func (l *localCluster) checkStore(i int, args ...string) {
	l.stopWatch(i)
	if err := l.storeCommand(l.layout.Node(i), "check", args...); err != nil {
		l.logf("the store of %s is not checked: %v", l.layout.Node(i), err)
	}
}

func (l *localCluster) storeCommand(node, verb string, args ...string) error {
	i := l.nodeNumber(node)
	if i == 0 {
		return fmt.Errorf("no node %q was started here: see unibus-local status", node)
	}
	cmd, err := l.layout.StoreCommand(i, verb, args...)
	if err != nil {
		return err
	}
	return cmd.Run()
}

// watchStore starts the background check of a node's store after the start of a service, as the units do.
func (l *localCluster) watchStore(i int, started cluster.Service) error {
	if started == cluster.Authcallout {
		return nil
	}
	l.stopWatch(i) // its program may be an older one
	cmd, err := l.layout.StoreCommand(i, "watch")
	if err != nil {
		return err
	}
	if l.state.Watchers[i], err = cluster.Launch(cmd); err != nil {
		l.logf("the store of %s is not watched: %v", l.layout.Node(i), err)
	}
	return nil
}

// stopWatch ends the background check of a node's store, which may be killed at any time.
func (l *localCluster) stopWatch(i int) {
	_ = l.state.Watchers[i].Signal(syscall.SIGKILL)
}

// replaceReplica restarts a node, and makes it quarantine one replica, which the other nodes then rebuild.
func (l *localCluster) replaceReplica(ctx context.Context, node, stream string) error {
	if err := l.storeCommand(node, "mark", stream); err != nil {
		return err
	}
	i, err := l.stopNode(ctx, node)
	if err != nil {
		return err
	}
	return l.startNode(i)
}

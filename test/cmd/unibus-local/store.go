package main

import (
	"context"
	"fmt"
	"syscall"

	"unibus.internal/test/cluster"
)

// checkStore checks the store of a stopped server, which sets damaged replicas aside. As in the server's unit, a
// failure stops nothing.
func (l *local) checkStore(i int, args ...string) {
	l.stopWatch(i)
	if err := l.storeCommand(l.layout.Node(i), "check", args...); err != nil {
		l.say("the store of %s is not checked: %v", l.layout.Node(i), err)
	}
}

func (l *local) storeCommand(node, verb string, args ...string) error {
	i := l.number(node)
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
func (l *local) watchStore(i int, started cluster.Service) error {
	if started == cluster.Authcallout {
		return nil
	}
	l.stopWatch(i) // its program may be an older one
	cmd, err := l.layout.StoreCommand(i, "watch")
	if err != nil {
		return err
	}
	if l.state.Watchers[i], err = cluster.Launch(cmd); err != nil {
		l.say("the store of %s is not watched: %v", l.layout.Node(i), err)
	}
	return nil
}

// stopWatch ends the background check of a node's store, which may be killed at any time.
func (l *local) stopWatch(i int) {
	_ = l.state.Watchers[i].Signal(syscall.SIGKILL)
}

// replace restarts a node, and has it set one replica aside. The other nodes then fill it.
func (l *local) replace(ctx context.Context, node, stream string) error {
	if err := l.storeCommand(node, "mark", stream); err != nil {
		return err
	}
	i, err := l.stopNode(ctx, node)
	if err != nil {
		return err
	}
	return l.startNode(i)
}

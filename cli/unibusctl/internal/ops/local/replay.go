package local

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"

	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/monitoring"
)

// killReplayingServers kills each nats-server among keys that doesn't confirm, within probeTimeout, that it has
// replayed its metadata. Such a server survives SIGKILL like any crash, whereas SIGTERM would make it forget consumers.
func (c *Cluster) killReplayingServers(ctx context.Context, keys []string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), probeTimeout)
	defer cancel()

	monitorPorts := c.state.monitorPorts()
	servers := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !isServerKey(key) })
	_, err := nodes.MapConcurrently(servers, func(key string) (struct{}, error) {
		server := c.state.Processes[key]
		if port, isKnown := monitorPorts[key]; isKnown && waitForReplay(ctx, server, port) == nil {
			return struct{}{}, nil
		}
		return struct{}{}, server.signal(syscall.SIGKILL)
	})
	return err
}

// monitorPorts returns the monitoring port with which each server was started, by its process key.
func (s *state) monitorPorts() map[string]int {
	ports := map[string]int{}
	for i, p := range s.Ports {
		ports[processKey(fmt.Sprintf("n%d", i+1), natsServer)] = p.Monitor
	}
	return ports
}

// waitForReplay waits until a server has replayed its metadata or has exited.
func waitForReplay(ctx context.Context, server process, monitorPort int) error {
	if err := server.signal(sigContinue); err != nil { // a paused server can't respond
		return err
	}

	return poll(ctx, func() error {
		if !server.isAlive() {
			return nil
		}
		health, err := monitoring.ReadMetaHealth(ctx, loopbackURL("http", monitorPort))
		if err == nil && !health.HasReplayed() {
			return errors.New(health.Error)
		}
		return err
	})
}

package local

import (
	"context"
	"fmt"
	"slices"
	"syscall"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/sys"
)

// killReplayingServers kills each nats-server among keys that can't be stopped cleanly, because it may be replaying its
// metadata. It waits up to timeout for a server's answer.
func (c *Cluster) killReplayingServers(ctx context.Context, keys []string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()

	monitorPorts := c.state.monitorPorts()
	servers := slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !isServerKey(key) })
	_, err := nodes.MapConcurrently(servers, func(key string) (struct{}, error) {
		server := c.state.Processes[key]
		if err := server.Signal(proc.SigContinue); err != nil { // a paused server can't respond
			return struct{}{}, err
		}

		port, isKnown := monitorPorts[key]
		if isKnown && sys.CanStopCleanly(ctx, loopbackURL("http", port), server.IsAlive) {
			return struct{}{}, nil
		}
		return struct{}{}, server.Signal(syscall.SIGKILL)
	})
	return err
}

// monitorPorts returns the monitoring port with which each server was started, by its process key.
func (s *state) monitorPorts() map[string]int {
	ports := map[string]int{}
	for i, p := range s.Ports {
		ports[ProcessKey(fmt.Sprintf("n%d", i+1), NATSServer)] = p.Monitor
	}
	return ports
}

package node

import (
	"cmp"
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

// appFaultsInterval is how often a node that holds nothing of application accounts looks for their faults. The check covers the
// streams of all rooms too.
const appFaultsInterval = time.Minute

const accountsHelpCommand = "unibusctl help declare-accounts"

// appCollector measures the application accounts on the local server. Whatever it finds, and also its own failure, is at most a
// warning: programs in these accounts must not be able to take a node out of service.
type appCollector struct {
	monitor *sys.Monitor

	streams     []bus.AppStream
	faults      []sys.StoreFault
	checkedAt   time.Time
	faultySince map[string]time.Time
}

// addTo adds the application accounts to a node's stats. If the server does not answer in time, the earlier values stay.
func (c *appCollector) addTo(ctx context.Context, out *nodeStats, now time.Time) {
	c.refresh(ctx, now)
	for _, s := range c.streams {
		if !s.Memory {
			out.Space.Used += s.Bytes
		}
		if !s.SingleReplica {
			continue
		}
		out.SingleReplicaCount++
		if out.SingleReplicaCount <= maxReportedStreams {
			out.SingleReplicas = append(out.SingleReplicas, s.FullName())
		}
	}
	out.Warnings = append(out.Warnings, c.warnings(now)...)
}

func (c *appCollector) refresh(ctx context.Context, now time.Time) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if streams, err := c.monitor.AppStreams(ctx); err == nil {
		c.streams = streams
	}
	isIdle := len(c.streams) == 0 && len(c.faults) == 0
	if isIdle && now.Sub(c.checkedAt).Abs() < appFaultsInterval {
		return
	}
	if faults, err := c.monitor.AppFaults(ctx); err == nil {
		c.faults = faults
		c.checkedAt = now
	}
}

// warnings reports the accounts that the configuration has lost, and the replicas that have not worked for missingStreamTimeout.
func (c *appCollector) warnings(now time.Time) (out []bus.NodeFault) {
	since := map[string]time.Time{}
	for _, f := range c.faults {
		if f.Kind == sys.FaultCopying {
			continue
		}
		since[f.Stream] = cmp.Or(c.faultySince[f.Stream], now)
		switch {
		case len(out) == maxReportedStreams:
		case f.Kind == sys.FaultUnknownAccount:
			out = append(out, bus.NodeFault{
				What: "its configuration lacks the account " + f.Stream + ", which has streams", Next: accountsHelpCommand,
			})
		case now.Sub(since[f.Stream]) >= missingStreamTimeout:
			out = append(out, bus.NodeFault{
				What: "its replica of " + f.Stream + " does not work: " + shortCause(f.Detail), Next: accountsHelpCommand,
			})
		}
	}
	c.faultySince = since
	return out
}

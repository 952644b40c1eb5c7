package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"unibus.internal/services/membership/internal/guard/clockguard"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

// newClockGuard returns the guard that keeps nats-server from running with a wrong clock. It derives the guard's paths
// from reportPath, the path of the store check's report. If reportPath is empty, the guard keeps no records.
func newClockGuard(reportPath string) clockguard.Guard {
	if reportPath == "" {
		return clockguard.Guard{Now: time.Now}
	}

	envFile := filepath.Join(configDirOf(reportPath), "node.env")
	return clockguard.Guard{Dir: string(storecheck.DiskRecords(reportPath)), EnvFile: envFile, Now: time.Now}
}

// admitClock decides whether nats-server may start, by comparing this node's clock with the other nodes. It returns the
// exit code, which is 0 unless the clock is wrong.
func (d diskCommands) admitClock(ctx context.Context) int {
	skew, err := d.clock.Admit(ctx)
	if err != nil {
		d.log.Error("cannot record the result of the clock check", "err", err)
	}
	if skew == nil {
		return 0
	}

	d.log.Error("nats-server does not start because the clock is wrong", "clock", skew.String(), "peers", skew.Peers,
		"next", "correct the clock, or if it is right, create the file "+d.clock.OverridePath())
	return exitUnavailable
}

// guardClock kills nats-server if the clock steps to a wrong time. It ignores the cancellation of ctx, because it must
// keep running during the server's slow shutdown.
func (d diskCommands) guardClock(ctx context.Context) {
	if err := d.clock.Watch(context.WithoutCancel(ctx), d.serverPID, d.log); err != nil {
		d.log.Error("the clock guard has failed", "err", err)
	}
}

// showClock prints how wrong the clock was, if that is why nats-server was stopped or not started.
func (d diskCommands) showClock() int {
	if skew := d.clock.LastHold(); skew != nil {
		fmt.Fprintln(d.stdout, "Its clock is", skew)
	}
	return 0
}

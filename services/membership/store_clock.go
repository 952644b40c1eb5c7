package main

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"unibus.internal/services/membership/internal/clockguard"
	"unibus.internal/services/membership/internal/storecheck"
)

// newClockGuard returns the guard of the node that has this store report. On a local cluster, the report lies beside the
// node's etc directory. Without a report the guard has no records.
func newClockGuard(report string) clockguard.Guard {
	if report == "" {
		return clockguard.Guard{Now: time.Now}
	}
	etc := "/etc/unibus"
	if report != storecheck.DefaultReportPath {
		etc = filepath.Join(filepath.Dir(report), "etc")
	}
	return clockguard.Guard{Dir: string(storecheck.DiskRecords(report)), EnvFile: filepath.Join(etc, "node.env"), Now: time.Now}
}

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

// guardClock ignores the signals that end other commands, because it must last through the server's slow shutdown.
func (d diskCommands) guardClock(ctx context.Context) {
	if err := d.clock.Watch(context.WithoutCancel(ctx), d.serverPID, d.log); err != nil {
		d.log.Error("the clock guard has failed", "err", err)
	}
}

func (d diskCommands) showClock() int {
	if skew := d.clock.LastHold(); skew != nil {
		fmt.Fprintln(d.stdout, "Its clock is", skew)
	}
	return 0
}

package main

import (
	"context"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// parseTimeOrDuration parses s as an absolute time or as a duration relative to now. A duration lies in the future if sign is
// 1, and in the past if sign is -1.
func (a *app) parseTimeOrDuration(s string, sign int) (time.Time, error) {
	if d, err := bus.ParseDuration(s); err == nil {
		return a.Now().Add(time.Duration(sign) * d).UTC().Truncate(time.Millisecond), nil
	}
	t, err := bus.ParseTime(s)
	if err != nil && !strings.Contains(err.Error(), "time zone") {
		err = bus.E(bus.Invalid, "%s is neither a time (2027-01-31, 2027-01-31T12:00Z) nor a duration (90m, 24h, 30d)", term.Quote(s))
	}
	return t, err
}

// parsePastTime parses s as an absolute time or as a duration before now.
func (a *app) parsePastTime(s string) (time.Time, error) { return a.parseTimeOrDuration(s, -1) }

// clusterNow returns the current time on the cluster's clock: the local time plus the last known offset.
func clusterNow(a *app) time.Time { return a.Now().Add(time.Duration(a.clockOffset.Load())) }

// fetchClusterTime returns the cluster's current time. It first sends a request, whose response updates the clock offset.
func fetchClusterTime(ctx context.Context, a *app, b backend) (now time.Time, err error) {
	if !a.settings.direct {
		_, err = b.Me(ctx)
	}
	return clusterNow(a), err
}

// deadline is the value of --expires: a time or a duration. Both are measured by the cluster's clock; otherwise a
// local clock that is an hour ahead would turn 10 minutes into 70.
type deadline struct {
	text     string
	duration time.Duration // 0 if the deadline is an absolute time
	at       time.Time     // zero: never
}

func (a *app) parseDeadline(s string) (d deadline, err error) {
	d.text = s
	if d.duration, err = bus.ParseDuration(s); err != nil {
		d.duration = 0
		d.at, err = a.parseTimeOrDuration(s, 1)
	}
	if err == nil && d.duration == 0 && d.at.IsZero() { // the zero time, which programs print for an unset value
		err = bus.E(bus.Invalid, "%s is in the past", term.Quote(s))
	}
	return d, err
}

// parseDeadlineOrNever is like parseDeadline, but also accepts "never".
func (a *app) parseDeadlineOrNever(s string) (deadline, error) {
	if s == "never" {
		return deadline{}, nil
	}
	return a.parseDeadline(s)
}

// resolveTime returns the deadline as an absolute time, or nil for never. Repeated calls return the same time.
func (d *deadline) resolveTime(ctx context.Context, a *app, b backend) (*time.Time, error) {
	if d.duration != 0 {
		now, err := fetchClusterTime(ctx, a, b)
		if err != nil {
			return nil, err
		}
		d.at = now.Add(d.duration).UTC().Truncate(time.Millisecond)
		d.duration = 0
	}
	if d.at.IsZero() {
		return nil, nil
	}
	at := d.at
	return &at, nil
}

// remaining returns the time until the deadline, in whole seconds, or 0 if the deadline is "never".
func (d *deadline) remaining(ctx context.Context, a *app, b backend) (time.Duration, error) {
	switch {
	case d.duration != 0:
		return bus.ParseSeconds(d.text)
	case d.at.IsZero():
		return 0, nil
	}
	now, err := fetchClusterTime(ctx, a, b)
	left := d.at.Sub(now).Round(time.Second)
	if err == nil && left <= 0 {
		err = bus.E(bus.Invalid, "--expires %s is in the past", term.Quote(d.text))
	}
	return left, err
}

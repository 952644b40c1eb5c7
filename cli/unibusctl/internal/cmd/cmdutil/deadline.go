package cmdutil

import (
	"context"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/wording"
)

// parseTimeOrDuration parses s as an absolute time or as a duration relative to now. A duration lies in the future if sign is
// 1, and in the past if sign is -1.
func (a *App) parseTimeOrDuration(s string, sign int) (time.Time, error) {
	if d, err := bus.ParseDuration(s); err == nil {
		return a.Now().Add(time.Duration(sign) * d).UTC().Truncate(time.Millisecond), nil
	}

	t, err := bus.ParseTime(s)

	// Try again with a zone appended. If that works, only the zone is missing, and err already says so.
	_, errWithZone := bus.ParseTime(strings.TrimSpace(s) + "Z")
	if err != nil && errWithZone != nil {
		err = bus.E(bus.Invalid, "%s is neither a time (2027-01-31, 2027-01-31T12:00Z) nor a duration (90m, 24h, 30d)", wording.Quote(s))
	}
	return t, err
}

// ParsePastTime parses s as an absolute time or as a duration before now.
func (a *App) ParsePastTime(s string) (time.Time, error) { return a.parseTimeOrDuration(s, -1) }

// ClusterNow returns the current time on the cluster's clock: the local time plus the last known offset.
func ClusterNow(a *App) time.Time { return a.Now().Add(time.Duration(a.ClockOffset.Load())) }

// fetchClusterTime returns the cluster's current time. It first sends a request, whose response updates the clock offset.
func fetchClusterTime(ctx context.Context, a *App, b Backend) (now time.Time, err error) {
	if !a.Settings.Direct {
		_, err = b.Me(ctx)
	}
	return ClusterNow(a), err
}

// Deadline is the value of --expires: a time or a duration. Both are measured by the cluster's clock; otherwise a
// local clock that is an hour ahead would turn 10 minutes into 70.
type Deadline struct {
	text     string
	duration time.Duration // 0 if the deadline is an absolute time
	at       time.Time     // zero: never
}

// IsNever reports whether the deadline stands for no expiry.
func (d *Deadline) IsNever() bool { return d.duration == 0 && d.at.IsZero() }

// ParseDeadline parses s as a duration from now or as an absolute time. It rejects the zero time.
func (a *App) ParseDeadline(s string) (Deadline, error) {
	d := Deadline{text: s}
	if duration, err := bus.ParseDuration(s); err == nil {
		d.duration = duration
	} else if d.at, err = a.parseTimeOrDuration(s, 1); err != nil { // 1 means the future
		return d, err
	}

	if d.duration == 0 && d.at.IsZero() { // the zero time, which applications print for an unset value
		return d, bus.E(bus.Invalid, "%s is in the past", wording.Quote(s))
	}
	return d, nil
}

// ParseDeadlineOrNever is like ParseDeadline, but also accepts "never".
func (a *App) ParseDeadlineOrNever(s string) (Deadline, error) {
	if s == "never" {
		return Deadline{}, nil
	}
	return a.ParseDeadline(s)
}

// ResolveTime returns the deadline as an absolute time, or nil for never. A duration counts from the cluster's current
// time. Repeated calls return the same time.
func (d *Deadline) ResolveTime(ctx context.Context, a *App, b Backend) (*time.Time, error) {
	if d.duration != 0 {
		// Convert the duration only once, so that the result doesn't move with the clock.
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

// Remaining returns the time until the deadline, in whole seconds, or 0 if the deadline is "never".
func (d *Deadline) Remaining(ctx context.Context, a *App, b Backend) (time.Duration, error) {
	switch {
	case d.duration != 0:
		return bus.ParseSeconds(d.text) // parse the text again, to require whole seconds
	case d.at.IsZero():
		return 0, nil
	}

	now, err := fetchClusterTime(ctx, a, b)
	if err != nil {
		return 0, err
	}
	left := d.at.Sub(now).Round(time.Second)
	if left <= 0 {
		return 0, bus.E(bus.Invalid, "--expires %s is in the past", wording.Quote(d.text))
	}
	return left, nil
}

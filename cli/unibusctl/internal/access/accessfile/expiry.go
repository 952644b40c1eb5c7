package accessfile

import (
	"time"

	"unibus.internal/bus"
)

// FormatOptionalTime formats a time for the file, or returns "" for nil.
func FormatOptionalTime(t *time.Time) string {
	if t == nil {
		return ""
	}
	return t.UTC().Format(time.RFC3339Nano)
}

// ParseExpiry parses the value of expires. It returns nil for no expiry.
func ParseExpiry(s string) (*time.Time, error) {
	if s == "" || s == "never" {
		return nil, nil
	}
	return parseTime(s)
}

// parseTime parses a date or a time. It accepts no duration, because that would mean
// another time at each run.
func parseTime(s string) (*time.Time, error) {
	t, err := bus.ParseTime(s)
	t = t.Truncate(time.Millisecond)
	return &t, err
}

// ExpiresBefore reports whether the expiry a is earlier than b. nil means never.
func ExpiresBefore(a, b *time.Time) bool { return a != nil && (b == nil || a.Before(*b)) }

// IsExpiredAt reports whether an expiry is at t or before it. nil means never.
func IsExpiredAt(expiry *time.Time, t time.Time) bool { return expiry != nil && !expiry.After(t) }

// IsSameTime reports whether two expiries are equal. nil means never.
func IsSameTime(a, b *time.Time) bool { return !ExpiresBefore(a, b) && !ExpiresBefore(b, a) }

// ParseExpiresAfter returns how long an invited user's access lasts after joining, or 0 if u does not set expires_after.
func ParseExpiresAfter(u User) (time.Duration, error) {
	switch {
	case u.ExpiresAfter == "":
		return 0, nil
	case u.Expires != "":
		return 0, bus.E(bus.Invalid, "set either `expires` or `expires_after`, not both")
	}
	return bus.ParseSeconds(u.ExpiresAfter)
}

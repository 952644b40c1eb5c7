package bus

import (
	"fmt"
	"time"
)

// Limit is a capacity limit and its current usage.
type Limit struct {
	Name  string     `json:"name" doc:"A stable identifier for the limit, such as 'rooms' or 'memory n1'."`
	What  string     `json:"what" doc:"A human-readable description of what is limited."`
	Used  int64      `json:"used"`
	Limit int64      `json:"limit"`
	Full  *time.Time `json:"full_at" doc:"When the limit will be reached at the recent rate of growth. It is null if that will never happen or isn't known yet."`
	Next  string     `json:"next" doc:"The command that frees up space or raises the limit."`
}

// LimitRooms is the Limit.Name of the storage space for durable rooms and files.
const LimitRooms = "rooms"

// CapacityWarningPeriod is how far ahead a forecast triggers a warning: long enough to order a disk.
const CapacityWarningPeriod = 42 * 24 * time.Hour

// IsFullSoon reports whether the limit will be reached within CapacityWarningPeriod.
func (l Limit) IsFullSoon(now time.Time) bool {
	return l.Full != nil && l.Full.Sub(now) < CapacityWarningPeriod
}

// String describes the usage in one line, with the forecast if there is one.
func (l Limit) String() string {
	if l.Used >= l.Limit {
		return l.What + ": full"
	}
	if l.Full == nil { // Full is the date on which the limit is forecast to be reached
		return fmt.Sprintf("%s: %d %% used", l.What, 100*l.Used/l.Limit)
	}
	return fmt.Sprintf("%s: %d %% used, and full on %s at the pace of the last weeks", l.What, 100*l.Used/l.Limit,
		l.Full.Format(time.DateOnly))
}

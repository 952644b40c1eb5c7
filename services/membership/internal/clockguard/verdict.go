package clockguard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// LargeSkew is the skew from which protecting the data matters more than keeping the quorum.
const LargeSkew = time.Minute

// Skew describes a clock that other nodes contradict.
type Skew struct {
	At    time.Time     `json:"at"`       // by that clock
	Ahead time.Duration `json:"ahead_ns"` // negative if it is behind
	Peers []string      `json:"peers"`    // their API addresses
}

// String returns a phrase such as "1h ahead of the other nodes".
func (s Skew) String() string {
	const day = 24 * time.Hour
	amount := bus.BriefDuration(s.Ahead.Abs().Round(time.Second))
	switch {
	case s.Ahead.Abs() >= 2*day:
		amount = fmt.Sprintf("%d days", s.Ahead.Abs().Round(day)/day)
	case s.isLarge():
		amount = bus.BriefDuration(s.Ahead.Abs().Round(time.Minute))
	}
	direction := "ahead of"
	if s.Ahead < 0 {
		direction = "behind"
	}
	others := "the other nodes"
	if len(s.Peers) == 1 {
		others = "another node"
	}
	return strings.Join([]string{amount, direction, others}, " ")
}

func (s Skew) isLarge() bool { return s.Ahead.Abs() > LargeSkew }

// reading is one peer's response.
type reading struct {
	peer      string
	ahead     time.Duration // by how much our clock is ahead, beyond what delay and rounding explain
	isServing bool
}

func (r reading) isAgreeing() bool { return r.ahead.Abs() <= stream.ClockTolerance }

// verdict is neither confirmed nor wrong if too few peers respond, or if they contradict each other.
type verdict struct {
	Skew             // relative to the nearest peer; zero unless all that responded contradict us
	isConfirmed bool // a peer agrees
	isWrong     bool
}

// judge calls the clock wrong if at least two peers contradict it, they roughly agree with each other, and none agrees with us.
// For a small skew they must also be serving, so that stopping this server leaves a quorum.
func judge(readings []reading) (v verdict) {
	v.isConfirmed = slices.ContainsFunc(readings, reading.isAgreeing)
	if v.isConfirmed || len(readings) == 0 {
		return v
	}
	v.Ahead = slices.MinFunc(readings, func(a, b reading) int { return cmp.Compare(a.ahead.Abs(), b.ahead.Abs()) }).ahead
	v.isWrong = len(readings) >= stream.Replicas-1
	for _, r := range readings {
		v.Peers = append(v.Peers, r.peer)
		isConsistent := (r.ahead - v.Ahead).Abs() <= max(stream.ClockTolerance, v.Ahead.Abs()/10)
		v.isWrong = v.isWrong && isConsistent && (r.isServing || v.isLarge())
	}
	return v
}

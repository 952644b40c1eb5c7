package clockguard

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

// LargeSkew is the skew above which protecting the data matters more than keeping the quorum.
const LargeSkew = time.Minute

// Skew describes a clock that other nodes contradict.
type Skew struct {
	At    time.Time     `json:"at"`       // by the local clock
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

// peerClock is the result of comparing the local clock with one peer's.
type peerClock struct {
	peer      string
	ahead     time.Duration // how far the local clock is ahead, beyond what delay and rounding explain
	isServing bool          // the peer's /healthz returned 200
}

func (p peerClock) isAgreeing() bool { return p.ahead.Abs() <= stream.ClockTolerance }

// verdict is the result of a clock check. It is neither confirmed nor wrong if too few peers respond, or if they
// contradict each other.
type verdict struct {
	Skew             // relative to the nearest peer; zero unless all that responded contradict the local clock
	isConfirmed bool // a peer agrees
	isWrong     bool
}

// evaluateClock decides whether the local clock is right. It is confirmed if any peer agrees with it. Otherwise it is
// wrong if at least two peers contradict it and roughly agree with each other.
func evaluateClock(peers []peerClock) (v verdict) {
	v.isConfirmed = slices.ContainsFunc(peers, peerClock.isAgreeing)
	if v.isConfirmed || len(peers) == 0 {
		return v
	}

	// Take the skew from the peer whose clock is closest to the local one.
	v.Ahead = slices.MinFunc(peers, func(a, b peerClock) int { return cmp.Compare(a.ahead.Abs(), b.ahead.Abs()) }).ahead
	v.isWrong = len(peers) >= stream.Replicas-1
	for _, peer := range peers {
		v.Peers = append(v.Peers, peer.peer)

		// The peers must agree with each other to within the clock tolerance, or a tenth of the skew if that is more.
		isConsistent := (peer.ahead - v.Ahead).Abs() <= max(stream.ClockTolerance, v.Ahead.Abs()/10)

		// For a small skew, the peers must also be serving, so that stopping this server leaves a quorum.
		v.isWrong = v.isWrong && isConsistent && (peer.isServing || v.isLarge())
	}
	return v
}
